"""An HTTP server behind an ingress: port 8000, and port 8443 with the certificate of the secret `site`. `/download` ends
after a request for `/finish`, `/echo` is a WebSocket, `/fail` fails once, and `/slow` responds late. Other responses show
the number of downloads and the request's headers."""
import base64, hashlib, http.server, os, signal, socketserver, ssl, threading

requests = []
finished = threading.Event()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        name = self.path.rsplit("/", 1)[-1]
        requests.append(name)
        if name == "download":
            return self.download()
        if name == "echo":
            return self.echo()
        if name == "finish":
            finished.set()
        if name == "slow":
            finished.wait(10)
        headers = "".join(f"{name}: {value}\n" for name, value in self.headers.items())
        body = f"{requests.count('download')} downloads\n{headers}".encode()
        self.send_response(503 if name == "fail" and requests.count(name) == 1 else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def download(self):
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        number = 0
        while not finished.wait(0.01):
            self.send_chunk(f"{number}\n".encode())
            number += 1
        self.send_chunk(b"end\n")
        self.send_chunk(b"")

    def send_chunk(self, data):
        self.wfile.write(b"%x\r\n%s\r\n" % (len(data), data))

    def echo(self):
        key = self.headers["Sec-WebSocket-Key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
        self.send_response(101)
        self.send_header("Connection", "Upgrade")
        self.send_header("Upgrade", "websocket")
        self.send_header("Sec-WebSocket-Accept", base64.b64encode(hashlib.sha1(key.encode()).digest()).decode())
        self.end_headers()
        # Frames of up to 125 bytes; those of clients are masked.
        while start := self.rfile.read(2):
            mask, data = self.rfile.read(4), self.rfile.read(start[1] & 127)
            self.wfile.write(bytes([start[0], len(data)]) + bytes(byte ^ mask[i % 4] for i, byte in enumerate(data)))
        self.close_connection = True

    def log_request(self, *_):
        pass


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 128


signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
plain, encrypted = (Server(("0.0.0.0", port), Handler) for port in (8000, 8443))
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("/run/secrets/site")
encrypted.socket = context.wrap_socket(encrypted.socket, server_side=True)
threading.Thread(target=encrypted.serve_forever, daemon=True).start()
plain.serve_forever()
