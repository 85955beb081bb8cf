//! Client and server for connections per second and requests per second. Both run in containers.

use anyhow::{Context as _, bail};
use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

/// What a target gets when it is its turn.
#[derive(Clone, Copy, clap::Args)]
pub(crate) struct Turn {
    /// Number of calls
    #[arg(long, default_value_t = 1)]
    calls: usize,
    /// Microseconds before each call, which are not measured
    #[arg(long, default_value_t = 0)]
    pause: u64,
}

impl Turn {
    /// So many calls without a pause.
    pub(crate) fn of(calls: usize) -> Turn {
        Turn { calls, pause: 0 }
    }
}

/// Accepts and closes connections for ever. The server closes first, so that TIME_WAIT stays here
/// and the client's ports remain free.
pub(crate) fn accept(port: u16) -> anyhow::Result<()> {
    for stream in listener(port)?.incoming() {
        drop(stream?);
    }
    Ok(())
}

/// Connects to each address in turn and waits for the server to close. Prints a line for each
/// address: the connections per second with this address alone.
pub(crate) fn connect(seconds: u64, to: &[SocketAddr]) -> anyhow::Result<()> {
    let rates = in_turn(seconds, to.len(), Turn::of(1), |index| {
        let to = to[index];
        let stream = TcpStream::connect(to).with_context(|| to.to_string())?;
        wait_for_close(stream).with_context(|| to.to_string())
    })?;
    for rate in rates {
        println!("{rate}");
    }
    Ok(())
}

/// Returns when the server that [`accept`]s has closed the connection.
pub(crate) fn wait_for_close(mut stream: TcpStream) -> anyhow::Result<()> {
    match stream.read(&mut [0; 1]) {
        Ok(0) => Ok(()),
        Ok(_) => bail!("it sends something: it is not what accepts and closes"),
        // The server has closed before this side could read.
        Err(error) if error.kind() == ErrorKind::ConnectionReset => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Calls a function for each of `count` targets in turn, so that other load on the machine affects
/// all. Returns the rate per second for each target alone.
///
/// The slowest hundredth is ignored. It contains pauses of the machine, each as long as hundreds of
/// calls, which are randomly distributed over the targets.
pub(crate) fn in_turn(
    seconds: u64,
    count: usize,
    turn: Turn,
    mut act: impl FnMut(usize) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<f64>> {
    let (start, length) = (Instant::now(), Duration::from_secs(seconds));
    let mut spent = vec![Vec::new(); count];
    let mut rounds: u32 = 0;
    while start.elapsed() < length {
        for position in 0..count {
            // The order is reversed in every other round, so that no target always follows the same
            // one.
            let index = if rounds.is_multiple_of(2) { position } else { count - 1 - position };
            for _ in 0..turn.calls {
                thread::sleep(Duration::from_micros(turn.pause));
                let call_start = Instant::now();
                act(index)?;
                spent[index].push(call_start.elapsed().as_secs_f64());
            }
        }
        rounds += 1;
    }
    let rate = |mut times: Vec<f64>| {
        times.sort_by(f64::total_cmp);
        times.truncate(times.len() - times.len() / 100);
        times.len() as f64 / times.iter().sum::<f64>()
    };
    Ok(spent.into_iter().map(rate).collect())
}

/// Answers each request of `bytes` bytes with one byte, on any number of connections.
pub(crate) fn answer(port: u16, bytes: usize) -> anyhow::Result<()> {
    let listener = listener(port)?;
    for stream in listener.incoming() {
        let mut stream = stream?;
        thread::spawn(move || {
            let mut request = vec![0; bytes];
            while stream.read_exact(&mut request).and_then(|()| stream.write_all(&[1])).is_ok() {}
        });
    }
    Ok(())
}

/// Sends requests of `bytes` bytes on one connection to each address in turn, and waits for each
/// answer. Prints a line for each address: the requests per second with this address alone.
pub(crate) fn ask(seconds: u64, bytes: usize, to: &[SocketAddr], turn: Turn) -> anyhow::Result<()> {
    let connect = |to: &SocketAddr| TcpStream::connect(to).with_context(|| to.to_string());
    let mut streams = to.iter().map(connect).collect::<anyhow::Result<Vec<_>>>()?;
    for stream in &streams {
        stream.set_nodelay(true)?;
    }
    let request = vec![1; bytes];
    let rates = in_turn(seconds, to.len(), turn, |index| {
        streams[index].write_all(&request)?;
        Ok(streams[index].read_exact(&mut [0; 1])?)
    })?;
    for rate in rates {
        println!("{rate}");
    }
    Ok(())
}

fn listener(port: u16) -> anyhow::Result<TcpListener> {
    TcpListener::bind((Ipv6Addr::UNSPECIFIED, port))
        .or_else(|_| TcpListener::bind(("0.0.0.0", port)))
        .with_context(|| format!("cannot listen on port {port}"))
}
