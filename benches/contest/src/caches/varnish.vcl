vcl 4.1;
import xkey;

backend replica {
    .host = "REPLICA";
    // A fetch outlives its client, so without a limit the misses of an overload take all threads, and hits fail too.
    // This is about as many as a replica can answer before their clients leave.
    .max_connections = 100;
}

// Writes must not be refused because of misses.
backend writes {
    .host = "REPLICA";
}

sub vcl_recv {
    // A real service also needs an ACL. This one listens only on the loopback interface.
    if (req.method == "POST" && req.url == "/purge") {
        return (synth(200, "Purged " + xkey.purge(req.http.xkey)));
    }
    if (req.method != "GET") {
        set req.backend_hint = writes;
    }
}

sub vcl_deliver {
    unset resp.http.xkey;
}
