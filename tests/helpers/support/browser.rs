//! A headless Chromium, which a test controls through ChromeDriver.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::TcpStream,
    process::{Child, Command, Stdio},
};

use reqwest::Client;
use rustix::process::geteuid;
use serde_json::{Value, json};

use crate::PATIENCE;

/// The name under which the WebDriver protocol returns the id of an element.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// The number of ports that ChromeDriver may find in use.
const PORTS: usize = 10;

/// A browser with one page. Dropping it ends its processes.
pub struct Browser {
    driver: Child,
    port: u16,
    /// The path of the session at ChromeDriver.
    session: String,
    client: Client,
}

/// Returns ChromeDriver and its port, or `None` if that is in use: it chooses one for IPv6, and then needs the same for IPv4.
fn start_driver() -> Option<(Child, u16)> {
    let mut driver = Command::new("chromedriver")
        .arg("--port=0")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("`chromedriver` cannot be started: install it, e.g. `apt-get install chromium chromium-driver`");

    let mut output = BufReader::new(driver.stdout.take().expect("its output is piped"));
    let mut printed = String::new();
    let port = output.by_ref().lines().map_while(Result::ok).find_map(|line| {
        printed += &line;
        line.strip_prefix("ChromeDriver was started successfully on port ")?.trim_end_matches('.').parse().ok()
    });
    let Some(port) = port else {
        let status = driver.wait();
        assert!(printed.contains("port not available"), "ChromeDriver has ended with {status:?}: {printed}");
        return None;
    };

    // The pipe stays open, because writing to a closed one would end the process.
    driver.stdout = Some(output.into_inner());
    Some((driver, port))
}

impl Browser {
    /// Starts a browser with an empty page.
    pub async fn start() -> Self {
        let (driver, port) = (0..PORTS).find_map(|_| start_driver()).expect("ChromeDriver finds a free port");
        let client = Client::builder().no_proxy().build().expect("the settings are valid");
        let mut browser = Self { driver, port, session: String::new(), client };
        let mut args = vec![
            "--headless",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            // The browser connects only to the page.
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
        ];
        if geteuid().is_root() {
            // Chromium does not start as root with its sandbox.
            args.push("--no-sandbox");
        }
        let capabilities = json!({ "alwaysMatch": {
            "goog:chromeOptions": { "args": args },
            "timeouts": { "script": PATIENCE.as_millis() as u64 },
        }});
        let session = browser.command("session", json!({ "capabilities": capabilities })).await;
        browser.session = format!("/session/{}", session["sessionId"].as_str().expect("a session has an id"));
        browser
    }

    /// Opens an address, and waits until the page is loaded.
    pub async fn goto(&self, url: &str) {
        self.command("url", json!({ "url": url })).await;
    }

    /// Runs the body of a function in the page, such as `return document.title`, and returns its result.
    pub async fn execute(&self, script: &str) -> Value {
        self.command("execute/sync", json!({ "script": script, "args": [] })).await
    }

    /// Waits until an expression is true in the page. An exception counts as false, because an element may be missing at first.
    pub async fn wait_until(&self, condition: &str) {
        let script = format!(
            "const done = arguments[0];
            const holds = () => {{ try {{ return {condition}; }} catch {{ return false; }} }};
            const check = () => holds() ? done() : setTimeout(check, 10);
            check();"
        );
        self.command("execute/async", json!({ "script": script, "args": [] })).await;
    }

    /// Clicks the first element that matches a CSS selector.
    pub async fn click(&self, css: &str) {
        let element = self.element(css).await;
        self.command(&format!("{element}/click"), json!({})).await;
    }

    /// Replaces the text of a field.
    pub async fn type_into(&self, css: &str, text: &str) {
        let element = self.element(css).await;
        self.command(&format!("{element}/clear"), json!({})).await;
        self.command(&format!("{element}/value"), json!({ "text": text })).await;
    }

    /// Sets the size of the page in pixels.
    pub async fn resize(&self, width: u32, height: u32) {
        let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", size).await;
    }

    /// Sets the preferred color scheme of the user.
    pub async fn set_color_scheme(&self, dark: bool) {
        let scheme = json!({ "name": "prefers-color-scheme", "value": if dark { "dark" } else { "light" } });
        self.devtools("Emulation.setEmulatedMedia", json!({ "features": [scheme] })).await;
    }

    /// Returns a picture of the visible part of the page, in the format PNG.
    pub async fn screenshot(&self) -> Vec<u8> {
        let picture = self.devtools("Page.captureScreenshot", json!({ "format": "png" })).await;
        decode_base64(picture["data"].as_str().expect("a picture is text"))
    }

    async fn element(&self, css: &str) -> String {
        let element = self.command("element", json!({ "using": "css selector", "value": css })).await;
        format!("element/{}", element[ELEMENT].as_str().expect("an element has an id"))
    }

    /// Sends a command of the Chrome DevTools Protocol.
    async fn devtools(&self, command: &str, params: Value) -> Value {
        self.command("goog/cdp/execute", json!({ "cmd": command, "params": params })).await
    }

    /// Sends a command of the WebDriver protocol.
    async fn command(&self, command: &str, arguments: Value) -> Value {
        let url = format!("http://127.0.0.1:{}{}/{command}", self.port, self.session);
        let response = self.client.post(url).body(arguments.to_string()).send().await.expect("ChromeDriver responds");
        let is_ok = response.status().is_success();
        let body = response.bytes().await.expect("ChromeDriver responds");
        let value = serde_json::from_slice::<Value>(&body).expect("a response is JSON")["value"].take();
        assert!(is_ok, "{command} failed with {arguments}: {}", value["message"]);
        value
    }

    /// Closes the browser, and asks ChromeDriver to exit.
    fn close(&self) -> io::Result<()> {
        let mut connection = TcpStream::connect(("127.0.0.1", self.port))?;
        connection.set_read_timeout(Some(PATIENCE))?;
        connection.write_all(b"GET /shutdown HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n")?;
        connection.read_exact(&mut [0])
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Chromium continues to run if ChromeDriver is killed first.
        if self.close().is_err() {
            let _ = self.driver.kill();
        }
        let _ = self.driver.wait();
    }
}

fn decode_base64(text: &str) -> Vec<u8> {
    let digit = |byte| match byte {
        b'A'..=b'Z' => Some(byte - b'A'),
        b'a'..=b'z' => Some(byte - b'a' + 26),
        b'0'..=b'9' => Some(byte - b'0' + 52),
        b'+' => Some(62),
        b'/' => Some(63),
        _ => None,
    };
    let digits: Vec<u8> = text.bytes().filter_map(digit).collect();
    let bytes = digits.chunks(4).flat_map(|group| {
        let bits = (0..4).fold(0, |bits, index| bits << 6 | u32::from(*group.get(index).unwrap_or(&0)));
        bits.to_be_bytes().into_iter().skip(1).take(group.len() - 1)
    });
    bytes.collect()
}
