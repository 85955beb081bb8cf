//! Addresses that the host is about to get.
//!
//! The kernel resets connections to published ports at an address that it has and the load balancer
//! does not know yet. So the load balancer learns a floating address first.
use super::Plane;
use anyhow::Result;
use shoal_common::boxed;
use std::{net::IpAddr, sync::Arc};

/// While this exists, the data plane treats an address as one of the host's.
pub struct ArrivingAddress {
    plane: Arc<Plane>,
    address: IpAddr,
}

impl ArrivingAddress {
    pub(crate) fn new(plane: Arc<Plane>, address: IpAddr) -> ArrivingAddress {
        plane.core.change(|state| state.handle_arriving(address));
        ArrivingAddress { plane, address }
    }

    /// Waits until published ports answer at the address.
    ///
    /// # Errors
    /// If the data plane cannot be updated.
    #[boxed]
    pub async fn served(&self) -> Result<()> {
        self.plane.wait_until_applied().await
    }
}

impl Drop for ArrivingAddress {
    fn drop(&mut self) {
        self.plane.core.change(|state| state.handle_arrived(self.address));
    }
}
