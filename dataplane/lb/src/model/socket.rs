//! The model of the socket programs.
use super::{
    Memory, RunContext,
    balance::Wanted,
    names::{ip, port},
    packet::{TCP, UDP},
    run::Run,
};
use crate::Contents;
use shoal_maps::{
    Address, Backend, CallerKey, DropReason, INTERNAL, SocketVip, UdpForward, UdpForwardKey,
    UdpReverse, UdpReverseKey, Vip, id,
};

/// Errors of refused calls: `include/uapi/asm-generic/errno.h`.
const EACCES: i32 = 13;
const ECONNREFUSED: i32 = 111;
const EHOSTUNREACH: i32 = 113;

/// A socket's system call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// `connect()`.
    Connect,
    /// `sendto()` without `connect()`.
    Send,
    /// `recvfrom()`: the address is the sender's.
    Receive,
    /// `getpeername()`: the address is the peer's.
    PeerName,
    /// The socket is closed; no address.
    Release,
}

/// A socket, as the programs see it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Socket {
    /// Its cookie.
    pub cookie: u64,
    /// Cookie of its network namespace.
    pub netns_cookie: u64,
    /// IP protocol number.
    pub protocol: u8,
    /// Its record.
    pub record: Option<SocketVip>,
}

/// A system call of a socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Call {
    /// The kind of call.
    pub operation: Operation,
    /// The address in the call; an IPv4 address is mapped, whatever the socket's family.
    pub address: Address,
    /// The port in the call, network order.
    pub port: [u8; 2],
}

/// The result of a call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answer {
    /// The address that the call continues with, or the error that it returns.
    pub result: Result<Address, i32>,
    /// Why, as in [`super::Trace::steps`].
    pub steps: Vec<String>,
}

/// Runs the model of the call's socket program.
pub fn call<'a>(
    contents: &'a Contents,
    memory: &'a mut Memory,
    context: RunContext<'a>,
    socket: &mut Socket,
    call: Call,
) -> Answer {
    let mut run = Run {
        contents,
        memory,
        context,
        steps: vec![],
        ifindex: 0,
        socket: None,
        tail_called: false,
    };
    let result = match call.operation {
        Operation::Connect => run.connect(socket, &call),
        Operation::Send => run.send(socket, &call),
        Operation::Receive => Ok(run.receive(socket, &call)),
        Operation::PeerName => Ok(vip_of(socket, &call).unwrap_or(call.address)),
        Operation::Release => {
            run.release_connection(socket);
            Ok(call.address)
        }
    };
    if let Err(error) = result {
        let name = match error {
            EACCES => "EACCES",
            ECONNREFUSED => "ECONNREFUSED",
            _ => "EHOSTUNREACH",
        };
        run.step(format!("the call fails with {name}"));
    }
    Answer { result, steps: run.steps }
}

impl<'a> Run<'a> {
    fn connect(&mut self, socket: &mut Socket, call: &Call) -> Result<Address, i32> {
        if socket.protocol != TCP && socket.protocol != UDP {
            self.step(format!("protocol {} is not load-balanced", socket.protocol));
            return Ok(call.address);
        }
        self.release_connection(socket);
        let Some(vip) = self.vip(call) else { return self.check_connect(socket, call) };
        if self.keeps_address(socket, vip) {
            return Ok(call.address);
        }
        let backend = match self.serve(socket, call, vip, socket.protocol) {
            Err(ECONNREFUSED) if socket.protocol == TCP && vip.choice.wait_seconds != 0 => {
                self.step("the socket keeps the VIP, and its connection waits for a task");
                return Ok(call.address);
            }
            served => served?,
        };
        self.memory.count_connection(backend.task);
        self.memory.count_active(backend.task, 1);
        socket.record = Some(SocketVip {
            vip: call.address,
            backend: backend.address,
            task: backend.task,
            port: call.port,
            vip_port: [0; 2],
            stats: backend.stats,
        });
        Ok(backend.address)
    }

    fn send(&mut self, socket: &Socket, call: &Call) -> Result<Address, i32> {
        let Some(vip) = self.vip(call) else { return Ok(call.address) };
        let key = UdpForwardKey {
            socket: socket.cookie,
            vip: call.address,
            port: call.port,
            pad: [0; 6],
        };
        let usable = |known: &UdpForward| {
            self.endpoint(known.backend).is_some_and(|endpoint| endpoint.task == known.task)
                && !self.is_silent(known.task)
        };
        let known = self.memory.udp_forward.get(&key).copied().filter(usable);
        let backend = match known {
            Some(known) => {
                let task = self.context.names.of_task(known.task);
                self.step(format!("this socket keeps {task}"));
                known.backend
            }
            None if self.keeps_address(socket, vip) => return Ok(call.address),
            None => {
                let backend = self.serve(socket, call, vip, UDP)?;
                let forward = UdpForward { backend: backend.address, task: backend.task };
                self.memory.udp_forward.insert(key, forward);
                self.memory.count_connection(backend.task);
                backend.address
            }
        };
        let answer = UdpReverseKey { socket: socket.cookie, backend, port: call.port, pad: [0; 6] };
        self.memory.udp_reverse.insert(answer, UdpReverse { vip: call.address });
        Ok(backend)
    }

    fn receive(&mut self, socket: &Socket, call: &Call) -> Address {
        if let Some(vip) = vip_of(socket, call) {
            return vip;
        }
        let key = UdpReverseKey {
            socket: socket.cookie,
            backend: call.address,
            port: call.port,
            pad: [0; 6],
        };
        self.memory.udp_reverse.get(&key).map_or(call.address, |reverse| reverse.vip)
    }

    /// Checks a connection to an address that is no VIP. It fails at once if the packet programs
    /// would drop its packets because of a policy.
    fn check_connect(&mut self, socket: &Socket, call: &Call) -> Result<Address, i32> {
        let receiver = self.endpoint(call.address).filter(|receiver| receiver.has_policy != 0);
        if let Some(receiver) = receiver
            && socket.protocol == TCP
            && self.contents.config.has_policy != 0
        {
            let (netns_cookie, network) = (socket.netns_cookie, receiver.network);
            let caller = self.contents.callers.get(&CallerKey { netns_cookie, network });
            if let Some(caller) = caller
                && caller.task != receiver.task
                && !self.allows(receiver.service, caller.service, Some(call.port))
                && !self.watches_caller(receiver.service, caller.service, Some(call.port))
            {
                return Err(self.deny(receiver.service));
            }
        }
        Ok(call.address)
    }

    fn deny(&mut self, service: u64) -> i32 {
        self.memory.count_drop(DropReason::Denied);
        let service = self.context.names.of_service(service);
        self.step(format!("the policy of {service} does not name the caller's service"));
        EACCES
    }

    /// Removes the socket's connection from its backend's open ones, once.
    fn release_connection(&mut self, socket: &mut Socket) {
        if let Some(record) = &mut socket.record
            && record.task != 0
        {
            self.memory.count_active(record.task, -1);
            record.task = 0;
        }
    }

    fn vip(&mut self, call: &Call) -> Option<&'a Vip> {
        let address = ip(call.address);
        match self.contents.vips.get(&call.address) {
            Some(vip) => {
                let service = self.context.names.of_service(vip.service);
                let network = self.context.names.of_network(vip.network);
                self.step(format!("{address} is the VIP of {service}, on {network}"));
                Some(vip)
            }
            None => {
                self.step(format!("{address} is not a VIP: the call is unchanged"));
                None
            }
        }
    }

    /// Whether the caller is not on the VIP's network, and its packets may still lead somewhere.
    fn keeps_address(&mut self, socket: &Socket, vip: &Vip) -> bool {
        let netns_cookie = socket.netns_cookie;
        let is_on =
            |network| self.contents.callers.contains_key(&CallerKey { netns_cookie, network });
        let keeps_address = !is_on(vip.network) && !is_on(id(INTERNAL));
        if keeps_address {
            let network = self.context.names.of_network(vip.network);
            self.step(format!("the caller is not attached to {network}: the address stays"));
        }
        keeps_address
    }

    /// Chooses a backend of a VIP for the caller.
    fn serve(
        &mut self,
        socket: &Socket,
        call: &Call,
        vip: &'a Vip,
        protocol: u8,
    ) -> Result<&'a Backend, i32> {
        let caller = CallerKey { netns_cookie: socket.netns_cookie, network: vip.network };
        let Some(caller) = self.contents.callers.get(&caller) else {
            let network = self.context.names.of_network(vip.network);
            self.step(format!("the caller is not attached to {network}"));
            return Err(EHOSTUNREACH);
        };
        if vip.policy != 0
            && !self.allows(vip.policy, caller.service, Some(call.port))
            && !self.watches_caller(vip.policy, caller.service, Some(call.port))
        {
            return Err(self.deny(vip.policy));
        }
        let (client, flow) = (caller.task, socket.cookie);
        let closed_subsets = self.closed_subsets(vip, caller.service, call.port);
        let wanted =
            Wanted { protocol, port: call.port, excluded: 0, client, flow, closed_subsets };
        match self.choose_backend(vip, &wanted) {
            Some(backend) => {
                let to = ip(backend.address);
                self.step(format!("the socket goes to {to} port {}", port(call.port)));
                Ok(backend)
            }
            None => {
                self.step("the service has no task that serves");
                Err(ECONNREFUSED)
            }
        }
    }
}

/// The VIP that the socket is connected to, if the address of the call is that of its backend.
fn vip_of(socket: &Socket, call: &Call) -> Option<Address> {
    let record = socket.record.filter(|record| record.task != 0)?;
    (record.backend == call.address && record.port == call.port).then_some(record.vip)
}
