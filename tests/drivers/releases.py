"""An application whose backend has a release with the fault in FAULT.

releases.py back PROTOCOL
releases.py front PROTOCOL BACKEND...
releases.py visit URL...                 8 requests a second to each
"""

import contextlib
import itertools
import os
import signal
import ssl
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import HTTPSHandler, build_opener

FAULT = os.environ.get("FAULT")
NUMBERS = itertools.count()
OPENER = build_opener(HTTPSHandler(context=ssl._create_unverified_context()))


def work():
    time.sleep({"slow": 0.3, "hang": 3600}.get(FAULT, 0.005))
    if FAULT == "fail" or ((FAULT == "third" or os.path.exists("/tmp/third")) and next(NUMBERS) % 3 == 0):
        raise OSError
    return b"nonsense" if FAULT == "nonsense" else b"7"


def serve(answer, protocol):
    class Handler(BaseHTTPRequestHandler):
        wbufsize = -1
        disable_nagle_algorithm = True

        def do_GET(self):
            status, body = 500, b""
            with contextlib.suppress(Exception):
                status, body = (200, answer()) if self.path == "/" and FAULT != "404" else (404, b"")
            self.send_response_only(status)
            self.send_header("Content-Length", len(body))
            self.end_headers()
            self.wfile.write(body)

    ThreadingHTTPServer.request_queue_size = 100
    server = ThreadingHTTPServer(("", 8000), Handler)
    if protocol == "https":
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain("/site.pem")
        server.socket = context.wrap_socket(server.socket, True, False)
    server.serve_forever()


def back(protocol):
    if protocol != "grpc":
        return serve(work, protocol)
    import grpc

    methods = {"Call": grpc.unary_unary_rpc_method_handler(lambda *_: work())}
    server = grpc.server(ThreadPoolExecutor(20), [grpc.method_handlers_generic_handler("test", methods)])
    server.add_insecure_port("0.0.0.0:8000")
    server.start()
    server.wait_for_termination()


def client(protocol, backend):
    if protocol != "grpc":
        return lambda: OPENER.open(f"{protocol}://{backend}:8000/", timeout=2).read()
    import grpc

    return partial(grpc.insecure_channel(f"{backend}:8000").unary_unary("/test/Call"), b"", timeout=1)


def front(protocol, backend, *others):
    calls = [work, client(protocol, backend), *(client("http", other) for other in others)]
    serve(lambda: b"%d" % sum(int(call()) for call in calls), "http")


def visit(*urls):
    def get(url):
        with contextlib.suppress(Exception):
            OPENER.open(url, timeout=5).read()

    for url, due in zip(itertools.cycle(urls), itertools.count(time.monotonic(), 1 / 8 / len(urls))):
        time.sleep(max(0, due - time.monotonic()))
        threading.Thread(target=get, args=[url]).start()


signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
globals()[sys.argv[1]](*sys.argv[2:])
