//! A relay in front of PostgreSQL that can hold back the reply to `BEGIN`.

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy},
    net::{TcpListener, TcpStream},
    sync::watch,
};

pub struct Begins {
    pub port: u16,
    is_stalled: watch::Sender<bool>,
}

impl Begins {
    pub async fn start(postgres: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (is_stalled, stalls) = watch::channel(false);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(relay(client, postgres, stalls.clone()));
            }
        });
        Self { port, is_stalled }
    }

    pub fn stall(&self, is_stalled: bool) {
        self.is_stalled.send_replace(is_stalled);
    }
}

async fn relay(mut client: TcpStream, postgres: u16, mut stalls: watch::Receiver<bool>) -> Option<()> {
    let mut server = TcpStream::connect(("127.0.0.1", postgres)).await.ok()?;
    client.set_nodelay(true).and(server.set_nodelay(true)).ok()?;
    let ((mut requests, mut to_client), (mut replies, mut to_server)) = (client.split(), server.split());

    let forward_replies = async {
        let mut buffer = [0; 4096];
        loop {
            let length = replies.read(&mut buffer).await.ok().filter(|length| *length > 0)?;
            if buffer[..length].windows(6).any(|tag| tag == b"BEGIN\0") {
                stalls.wait_for(|is_stalled| !is_stalled).await.ok()?;
            }
            to_client.write_all(&buffer[..length]).await.ok()?;
        }
    };
    tokio::select! {
        _ = copy(&mut requests, &mut to_server) => None,
        ended = forward_replies => ended,
    }
}
