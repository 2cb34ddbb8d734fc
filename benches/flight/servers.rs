//! The commands and the configuration of the proxies.

use std::{
    env, fs,
    path::Path,
    process::{Command, Stdio},
};

/// The example of this repository. `benches/peers/run` builds it.
pub fn reverse_proxy(address: &str, origin: &str, arguments: &[&str]) -> Command {
    let benchmark = env::current_exe().expect("the path of this program is known");
    let profile = benchmark.ancestors().nth(5).expect("it is in `<profile>/build/<package>/<hash>/out`");
    let program = profile.join("examples/reverse-proxy");
    assert!(program.exists(), "`cargo bench` does not build the example: start this part with `benches/peers/run`");
    let mut command = Command::new(program);
    command.args(["--listen", address, "--upstream", &format!("http://{origin}"), "--ttl-ms", "3600000"]);
    command.args(arguments);
    command
}

pub fn nginx(address: &str, dir: &Path, origin: &str) -> Command {
    let configuration = format!(
        "daemon off;
        worker_processes auto;
        pid nginx.pid;
        events {{}}
        http {{
            access_log off;
            keepalive_requests 1000000000;
            client_body_temp_path body;
            proxy_temp_path proxy;
            fastcgi_temp_path fastcgi;
            uwsgi_temp_path uwsgi;
            scgi_temp_path scgi;
            proxy_cache_path cache keys_zone=pages:1m;
            server {{
                listen {address};
                location / {{
                    proxy_pass http://{origin};
                    proxy_cache pages;
                    proxy_cache_lock on;
                    proxy_cache_valid 1h;
                }}
            }}
        }}"
    );
    fs::write(dir.join("nginx.conf"), configuration).expect("the directory is writable");
    let mut command = Command::new("nginx");
    command.arg("-p").arg(dir).args(["-c", "nginx.conf", "-e", "stderr"]);
    command
}

/// `storage` is the size of its cache, such as `64m`.
pub fn varnish(address: &str, dir: &Path, origin: &str, storage: &str) -> Command {
    let mut command = Command::new("varnishd");
    command.arg("-F").arg("-n").arg(dir);
    command.args(["-j", "none", "-a", address, "-b", origin, "-t", "3600", "-s", &format!("malloc,{storage}")]);
    // Its log of a normal start.
    command.stderr(Stdio::null());
    command
}

/// This program in its other role.
pub fn bare(address: &str) -> Command {
    let mut command = Command::new(env::current_exe().expect("the path of this program is known"));
    command.args(["proxies", "serve", address]);
    command
}
