"""Forwards requests to an ACME server, and adds what Debian's version of it lacks: profiles, the time at which to renew
certificates, and a rate limit, which refuses the first order. Also rejects the nonces of the first three requests to
finalize an order, which is more than the ACME client repeats by itself. Prints all orders."""
import base64, http.client, http.server, json, ssl, sys

port, behind, certificate, key = sys.argv[1:]
refused, rejected = [], []


class Front(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def answer(self, status, headers, body):
        self.send_response(status)
        for name, value in headers:
            if name.lower() not in ("connection", "content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def handle_request(self):
        sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        own = f"https://localhost:{port}"
        if self.path.startswith("/renewal/"):
            window = {"start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z"}
            return self.answer(200, [("Retry-After", "21600")], json.dumps({"suggestedWindow": window}).encode())
        order = {}
        if self.path == "/order-plz":
            payload = json.loads(sent)["payload"]
            order = json.loads(base64.urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))
            print(json.dumps(order), flush=True)
            if not refused:
                refused.append(order)
                problem = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many orders", "status": 429}
                return self.answer(429, [("Retry-After", "7200")], json.dumps(problem).encode())
        if self.path.startswith("/finalize-order/") and len(rejected) < 3:
            rejected.append(self.path)
            print("rejected a nonce", flush=True)
            problem = {"type": "urn:ietf:params:acme:error:badNonce", "detail": "unknown nonce", "status": 400}
            return self.answer(400, [], json.dumps(problem).encode())
        server = http.client.HTTPSConnection("localhost", int(behind), context=ssl._create_unverified_context())
        server.request(self.command, self.path, sent or None, dict(self.headers))
        response = server.getresponse()
        body = response.read()
        if self.path == "/dir":
            directory = json.loads(body)
            directory["renewalInfo"] = f"{own}/renewal"
            directory["meta"]["profiles"] = {"classic": "for 90 days", "shortlived": "for six days"}
            body = json.dumps(directory).encode()
        if "replaces" in order and response.status == 201:
            body = json.dumps({**json.loads(body), "replaces": order["replaces"]}).encode()
        self.answer(response.status, response.getheaders(), body)

    do_GET = do_HEAD = do_POST = handle_request


server = http.server.ThreadingHTTPServer(("127.0.0.1", int(port)), Front)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(certificate, key)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
