//! The choice of the WireGuard engine.
use crate::NetError;
use shoal_overlay::{
    Engine, EngineConfig, HandoverState, KernelEngine, OverlayError, UserspaceEngine,
};
use std::{fmt, ops::Deref, str::FromStr};

/// The requested engine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum EngineChoice {
    /// Shoal's own; the kernel's if there is no TUN device.
    #[default]
    Auto,
    /// The kernel's WireGuard.
    Kernel,
    /// Shoal's own.
    Userspace,
}

impl fmt::Display for EngineChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            EngineChoice::Auto => "auto",
            EngineChoice::Kernel => "kernel",
            EngineChoice::Userspace => "userspace",
        })
    }
}

impl FromStr for EngineChoice {
    type Err = String;

    fn from_str(text: &str) -> Result<EngineChoice, String> {
        let all = [EngineChoice::Auto, EngineChoice::Kernel, EngineChoice::Userspace];
        let found = all.into_iter().find(|choice| choice.to_string() == text);
        found.ok_or_else(|| {
            format!("{text:?} is not an overlay engine: use auto, kernel or userspace")
        })
    }
}

pub(crate) enum AnyEngine {
    Userspace(UserspaceEngine),
    Kernel(KernelEngine),
}

impl AnyEngine {
    pub(crate) fn start(choice: EngineChoice, config: EngineConfig) -> Result<Self, OverlayError> {
        let kernel = |config| KernelEngine::start(config).map(AnyEngine::Kernel);
        if choice == EngineChoice::Kernel {
            return kernel(config);
        }
        match UserspaceEngine::start(config.clone()) {
            Ok(engine) => Ok(AnyEngine::Userspace(engine)),
            Err(OverlayError::NoTun(_)) if choice == EngineChoice::Auto => kernel(config),
            // A killed process may have left the kernel's device. If the kernel's engine cannot
            // take it over, the device belongs to another program.
            Err(busy @ OverlayError::DeviceBusy(..)) => match KernelEngine::start(config.clone()) {
                Ok(left) => {
                    left.remove_device();
                    UserspaceEngine::start(config).map(AnyEngine::Userspace)
                }
                Err(_) => Err(busy),
            },
            Err(error) => Err(error),
        }
    }

    /// Replaces the engine of another process. An engine in user space has handed over its state.
    /// The kernel's engine needs none.
    pub(crate) fn take_over(
        choice: EngineChoice,
        config: EngineConfig,
        state: Option<HandoverState>,
    ) -> Result<Self, NetError> {
        Ok(match (choice, state) {
            (EngineChoice::Auto | EngineChoice::Userspace, Some(state)) => {
                AnyEngine::Userspace(UserspaceEngine::take_over(config, state)?)
            }
            (EngineChoice::Auto | EngineChoice::Kernel, None) => {
                AnyEngine::Kernel(KernelEngine::start(config)?)
            }
            _ => return Err(NetError::OtherEngine(choice)),
        })
    }

    /// Whether it knows another cipher than WireGuard's.
    pub(crate) fn knows_aes(&self) -> bool {
        matches!(self, AnyEngine::Userspace(_))
    }

    /// The UDP port it is bound to.
    pub(crate) fn listen_port(&self) -> u16 {
        match self {
            AnyEngine::Userspace(engine) => engine.listen_port(),
            AnyEngine::Kernel(engine) => engine.listen_port(),
        }
    }

    /// The state that another process needs to take over.
    pub(crate) fn hand_over(&self) -> Result<Option<HandoverState>, OverlayError> {
        match self {
            AnyEngine::Userspace(engine) => engine.hand_over().map(Some),
            AnyEngine::Kernel(_) => Ok(None),
        }
    }

    pub(crate) fn is_settled(&self) -> bool {
        match self {
            AnyEngine::Userspace(engine) => engine.is_ready(),
            AnyEngine::Kernel(_) => true,
        }
    }

    pub(crate) fn rest(&self) -> Result<(), OverlayError> {
        match self {
            AnyEngine::Userspace(engine) => engine.pause(),
            AnyEngine::Kernel(_) => Ok(()),
        }
    }

    pub(crate) fn take_up(&self) -> Result<(), OverlayError> {
        match self {
            AnyEngine::Userspace(engine) => engine.resume(),
            AnyEngine::Kernel(_) => Ok(()),
        }
    }

    /// Work after a handover that can wait until packets are carried.
    pub(crate) fn settle_in(&self) {
        if let AnyEngine::Userspace(engine) = self {
            engine.replace_programs();
        }
    }

    /// Call it before the process ends.
    pub(crate) fn close_lanes(&self) {
        if let AnyEngine::Userspace(engine) = self {
            engine.close_lanes();
        }
    }

    /// A TUN device ends with the process by itself.
    pub(crate) fn remove_device(&self) {
        if let AnyEngine::Kernel(engine) = self {
            engine.remove_device();
        }
    }

    /// Keeps the device, which belongs to the other process.
    pub(crate) fn leave_device(&self) {
        if let AnyEngine::Kernel(engine) = self {
            engine.leave_device();
        }
    }
}

impl Deref for AnyEngine {
    type Target = dyn Engine;

    fn deref(&self) -> &(dyn Engine + 'static) {
        match self {
            AnyEngine::Userspace(engine) => engine,
            AnyEngine::Kernel(engine) => engine,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engines_are_chosen_by_name() {
        for name in ["auto", "kernel", "userspace"] {
            assert_eq!(name.parse::<EngineChoice>().unwrap().to_string(), name);
        }
        let refused = "wireguard-go".parse::<EngineChoice>().unwrap_err();
        assert!(refused.contains("use auto, kernel or userspace"), "{refused}");
    }
}
