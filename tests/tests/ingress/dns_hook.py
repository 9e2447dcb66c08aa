"""Creates and removes the DNS records of an ACME client on a test server, with the protocol of lego's provider `httpreq`.
Prints all requests."""
import base64, http.server, json, sys, urllib.request

port, names, user = sys.argv[1:]
CALLS = {"/present": "set-txt", "/cleanup": "clear-txt"}


class Hook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        record = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        status = 401
        if self.headers.get("Authorization") == "Basic " + base64.b64encode(user.encode()).decode():
            print(self.path, record["fqdn"], flush=True)
            entry = json.dumps({"host": record["fqdn"], "value": record["value"]}).encode()
            urllib.request.urlopen(f"http://127.0.0.1:{names}/{CALLS[self.path]}", entry).close()
            status = 200
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()


http.server.ThreadingHTTPServer(("127.0.0.1", int(port)), Hook).serve_forever()
