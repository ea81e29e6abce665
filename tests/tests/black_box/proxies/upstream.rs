//! The mock upstream behind the proxies. It records the head of each request, and responds according to its path:
//!
//! | path | answer |
//! |---|---|
//! | `/files/held` | 200, once the test releases it |
//! | `/files/stream` | an event, and another one once the test releases it |
//! | `/files/socket` | 101, and then an echo |
//! | `/identify` | 200 with the account `ann` |
//! | `/own-cors` | 200 with CORS headers for any origin |
//! | `/page` | the web page for the browser |
//! | any other | 200, or 405 for OPTIONS |

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader, copy_buf},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};

use super::wire::{Head, SILENCE_MAX};

/// The upstream address that the pages use. It is free, because the test has its own network.
pub const ADDRESS: &str = "127.0.0.1:8080";

#[derive(Default)]
pub struct Upstream {
    /// The requests by their `X-Id`.
    received: watch::Sender<BTreeMap<String, Vec<Head>>>,
    released: watch::Sender<BTreeSet<String>>,
}

impl Upstream {
    pub async fn start() -> Arc<Upstream> {
        let (listener, upstream) = (TcpListener::bind(ADDRESS).await.unwrap(), Arc::new(Upstream::default()));
        let serving = upstream.clone();
        tokio::spawn(async move {
            loop {
                tokio::spawn(serving.clone().serve(listener.accept().await.unwrap().0));
            }
        });
        upstream
    }

    pub fn received(&self, id: &str) -> Option<Head> {
        self.received.borrow().get(id).map(|heads| heads[0].clone())
    }

    pub async fn wait_received(&self, id: &str) -> Result<(), String> {
        let mut received = self.received.subscribe();
        let found = timeout(SILENCE_MAX, received.wait_for(|all| all.contains_key(id))).await;
        found.map(drop).map_err(|_| "the request didn't reach the API".to_owned())
    }

    /// The ids of the POST requests that came more than once.
    pub fn repeated_posts(&self) -> Vec<String> {
        let received = self.received.borrow();
        let repeated = received.iter().filter(|(_, heads)| heads.len() > 1 && heads[0].line.starts_with("POST"));
        // The nodes' own identify requests have no id.
        let repeated = repeated.filter(|(_, heads)| heads[0].target() != "/identify");
        repeated.map(|(id, _)| id.clone()).collect()
    }

    pub fn release(&self, id: &str) {
        self.released.send_modify(|all| all.extend([id.to_owned()]));
    }

    async fn wait_released(&self, id: &str) {
        self.released.subscribe().wait_for(|all| all.contains(id)).await.unwrap();
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let head = Head::read(&mut stream).await;
        stream.read_exact(&mut vec![0; head.get("content-length").parse().unwrap_or(0)]).await?;
        let id = head.get("x-id");
        self.received.send_modify(|all| all.entry(id.clone()).or_default().push(head.clone()));
        let response = match head.target() {
            "/files/held" => {
                self.wait_released(&id).await;
                whole("200 OK", "", "done")
            }
            "/files/stream" => {
                let start = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: text/event-stream\r\n\r\n";
                stream.write_all(format!("{start}data: first\n\n").as_bytes()).await?;
                self.wait_released(&id).await;
                "data: last\n\n".to_owned()
            }
            "/files/socket" if head.get("upgrade") == "websocket" && head.lists("connection", "upgrade") => {
                // This is the accept value for a WebSocket key of zeros.
                let start = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
                             sec-websocket-accept: ICX+Yqv66kxgM0FcWaLWlFLwTAI=\r\n\r\n";
                stream.write_all(start.as_bytes()).await?;
                let (reader, mut writer) = stream.into_inner().into_split();
                return copy_buf(&mut BufReader::new(reader), &mut writer).await.map(drop);
            }
            "/identify" => whole("200 OK", "", r#"{"account": "ann"}"#),
            "/own-cors" => whole("200 OK", &cors_headers(&head), "done"),
            target if target.starts_with("/page") => {
                whole("200 OK", "content-type: text/html\r\n", include_str!("page.html"))
            }
            _ if head.line.starts_with("OPTIONS") => whole("405 Method Not Allowed", "", ""),
            _ => whole("200 OK", "", "done"),
        };
        stream.write_all(response.as_bytes()).await
    }
}

fn whole(status: &str, headers: &str, body: &str) -> String {
    format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n{headers}\r\n{body}", body.len())
}

fn cors_headers(request: &Head) -> String {
    format!(
        "access-control-allow-origin: {}\r\naccess-control-allow-credentials: true\r\n\
         access-control-allow-headers: x-api-key\r\naccess-control-expose-headers: x-own\r\nx-own: 1\r\n",
        request.get("origin")
    )
}
