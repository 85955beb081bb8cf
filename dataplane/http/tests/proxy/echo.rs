//! A task that answers with the bytes that it has got, and a client that sends any bytes. Texts have a
//! character for each byte, as in Latin-1.
use crate::{clients::*, fixture::*};
use std::{io, net::SocketAddr, sync::atomic::Ordering::SeqCst};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::timeout,
};

pub(crate) struct Line(pub(crate) BufReader<TcpStream>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Message {
    pub(crate) first: String,
    /// With the trailers.
    pub(crate) fields: Vec<String>,
    pub(crate) body: String,
}

impl Message {
    pub(crate) fn field(&self, wanted: &str) -> Option<&str> {
        let mut all = self.fields.iter().filter_map(|line| line.split_once(':'));
        all.find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value.trim())
    }

    pub(crate) fn status(&self) -> &str {
        &self.first[9..12]
    }

    /// The request that this response echoes.
    pub(crate) fn echoed(&self) -> Message {
        let Some((head, body)) = self.body.split_once("\n\n") else { return Message::default() };
        let mut lines = head.lines().map(str::to_owned);
        Message { first: lines.next().unwrap(), fields: lines.collect(), body: body.into() }
    }
}

impl Line {
    pub(crate) async fn to(at: SocketAddr) -> Line {
        Line(BufReader::new(tcp(at).await))
    }

    pub(crate) async fn say(&mut self, text: &str) {
        let bytes: Vec<u8> = text.chars().map(|one| one.try_into().unwrap()).collect();
        // The other end may have answered and closed already.
        let _ = self.0.write_all(&bytes).await;
    }

    /// The next final response. After a switch of protocols, that is another response.
    pub(crate) async fn answer(&mut self) -> Message {
        let read = async {
            let mut message = self.head().await?;
            let mut interim = Vec::new();
            while message.status().starts_with('1') {
                interim.push(format!("Interim: {}", message.status()));
                message = self.head().await?;
            }
            message.fields.append(&mut interim);
            self.body(&mut message).await.map(|()| message)
        };
        timeout(PATIENCE, read).await.unwrap().unwrap()
    }

    pub(crate) async fn ask(&mut self, request: &str) -> Message {
        self.say(request).await;
        self.answer().await
    }

    async fn line(&mut self) -> io::Result<String> {
        let mut bytes = Vec::new();
        self.0.read_until(b'\n', &mut bytes).await?;
        let line = bytes.strip_suffix(b"\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(line.iter().copied().map(char::from).collect())
    }

    async fn fields(&mut self, message: &mut Message) -> io::Result<()> {
        while let Some(line) = Some(self.line().await?).filter(|line| !line.is_empty()) {
            message.fields.push(line);
        }
        Ok(())
    }

    async fn head(&mut self) -> io::Result<Message> {
        let mut message = Message { first: self.line().await?, ..Message::default() };
        self.fields(&mut message).await.map(|()| message)
    }

    async fn data(&mut self, count: usize, message: &mut Message) -> io::Result<()> {
        let mut bytes = vec![0; count];
        self.0.read_exact(&mut bytes).await?;
        message.body.extend(bytes.into_iter().map(char::from));
        Ok(())
    }

    async fn body(&mut self, message: &mut Message) -> io::Result<()> {
        if message.field("transfer-encoding").is_none() {
            let length = message.field("content-length").map_or(0, |text| text.parse().unwrap());
            return self.data(length, message).await;
        }
        while let size @ 1.. = usize::from_str_radix(&self.line().await?, 16).unwrap() {
            self.data(size, message).await?;
            self.line().await?;
        }
        self.fields(message).await
    }

    /// Like a server of NTLM, it takes the last `Authorization` for that of the whole connection.
    async fn echo(mut self) -> io::Result<()> {
        let mut user = String::new();
        loop {
            let mut request = self.head().await?;
            if request.field("expect").is_some_and(|text| text.starts_with("100-")) {
                self.say("HTTP/1.1 100 Continue\r\n\r\n").await;
            }
            self.body(&mut request).await?;
            if let Some(protocol) = request.field("upgrade") {
                let start = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade";
                self.say(&format!("{start}\r\nUpgrade: {protocol}\r\n\r\n")).await;
            }
            user = request.field("authorization").map_or(user, str::to_owned);
            let status = match user.is_empty() && request.first.contains(" /private ") {
                true => "401 Unauthorized\r\nWWW-Authenticate: Basic realm=a, NTLM",
                false => "200 OK",
            };
            let body =
                format!("{}\n{}\n\n{}", request.first, request.fields.join("\n"), request.body);
            let fields = format!("User: {user}\r\nContent-Length: {}", body.chars().count());
            self.say(&format!("HTTP/1.1 {status}\r\n{fields}\r\n\r\n{body}")).await;
        }
    }
}

pub(crate) async fn echoing() -> Task {
    let task = Task::deaf();
    let (listener, counts) = (task.bind().await, task.counts.clone());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            let counts = counts.clone();
            counts.open.fetch_add(1, SeqCst);
            tokio::spawn(async move {
                let _ = Line(BufReader::new(stream)).echo().await;
                counts.open.fetch_sub(1, SeqCst);
            });
        }
    });
    task
}
