//! `system dial-stdio`: the daemon's socket on standard input and output, for clients that reach
//! this host by SSH.
use crate::{
    client::Client,
    error::{CliError, CliResult},
    terminal::standard_input,
};
use std::{io::stdout, os::fd::AsFd};
use tokio::{
    fs::File,
    io::{AsyncWriteExt, copy, split},
};

pub(crate) async fn run(client: &Client) -> CliResult<()> {
    let (mut from, mut to) = split(client.connect().await?);
    let sending = async {
        let mut input = standard_input();
        while let Some(bytes) = input.recv().await {
            to.write_all(&bytes).await?;
            to.flush().await?;
        }
        to.shutdown().await
    };
    let receiving = async {
        let mut output = File::from_std(stdout().as_fd().try_clone_to_owned()?.into());
        copy(&mut from, &mut output).await?;
        output.flush().await
    };
    tokio::pin!(receiving);
    let copied = tokio::select! {
        // The daemon may still send after the end of the input.
        sent = sending => match sent {
            Ok(()) => receiving.await,
            Err(e) => Err(e),
        },
        received = &mut receiving => received,
    };
    copied.map_err(CliError::connection_lost)
}
