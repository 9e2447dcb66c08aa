"""The services of the shop in which `bench diagnosis` plants its faults. The argument selects one.

Before each request, a service runs the Python code in its variable FAULT, and that in its file /tmp/fault.
"""

import os
import queue
import random
import signal
import socket
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import grpc
import psycopg2
import pymysql
import redis

TIMEOUT = 3
HOARD: list[object] = []


class Pool:
    """Four connections. One that has had an error is replaced."""

    def __init__(self, connect: Callable[[], Any]) -> None:
        self.connect = connect
        self.free: queue.LifoQueue[Any] = queue.LifoQueue()
        for _ in range(4):
            self.free.put(None)

    @contextmanager
    def cursor(self) -> Iterator[Any]:
        try:
            connection = self.free.get(timeout=1)
        except queue.Empty:
            raise TimeoutError("the pool is exhausted") from None
        kept = None
        try:
            connection = connection or self.connect()
            yield connection.cursor()
            connection.commit()
            kept = connection
        finally:
            self.free.put(kept)


def connect_to_db() -> Any:
    password = Path("/run/secrets/password").read_text().strip()
    return psycopg2.connect(host="db", user="app", password=password, dbname="postgres", connect_timeout=TIMEOUT)


DB = Pool(connect_to_db)
CATALOG = Pool(lambda: pymysql.connect(host="catalog", database="shop", connect_timeout=TIMEOUT))


@cache
def redis_at(host: str) -> redis.Redis:
    return redis.Redis(host, socket_timeout=TIMEOUT)


@cache
def prices_channel() -> grpc.Channel:
    return grpc.insecure_channel("prices:8000", [("grpc.max_reconnect_backoff_ms", 2000)])


def fetch(host: str, timeout: float = TIMEOUT) -> None:
    with urllib.request.urlopen(f"http://{host}:8000/", timeout=timeout) as response:
        response.read()


def fail(message: str, share: float = 1) -> None:
    if random.random() < share:
        raise RuntimeError(message)


def burn(seconds: float) -> None:
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass


def suffer() -> None:
    exec(os.environ.get("FAULT", ""))  # noqa: S102 - a fault is code
    with suppress(FileNotFoundError):
        exec(Path("/tmp/fault").read_text())  # noqa: S102


def api() -> None:
    try:
        redis_at("cache").get("offers")
    except redis.RedisError as error:
        print("no offers:", error)
    fetch(os.environ.get("STOCK", "stock"))
    prices_channel().unary_unary("/Prices/Get")(b"item", timeout=TIMEOUT)
    fetch("pay.billing.warren")
    with DB.cursor() as cursor:
        cursor.execute("INSERT INTO orders VALUES (now())")
    redis_at("jobs").rpush("mails", "order")


def stock() -> None:
    time.sleep(0.004)
    with CATALOG.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM items")


def pay() -> None:
    redis_at("ledger").incr("payments")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        status = 200
        try:
            suffer()
            {"api": api, "stock": stock, "pay": pay}[sys.argv[1]]()
        except Exception as error:  # noqa: BLE001 - as a web framework does
            print(f"request {random.getrandbits(32)}: {error!r}")
            status = 500
        with suppress(OSError):
            self.send_response(status)
            self.send_header("Content-Length", "0")
            self.end_headers()


def serve_prices() -> None:
    def get(request: bytes, _context: grpc.ServicerContext) -> bytes:
        suffer()
        return redis_at("rates").get(request) or b"1"

    handler = grpc.method_handlers_generic_handler("Prices", {"Get": grpc.unary_unary_rpc_method_handler(get)})
    server = grpc.server(ThreadPoolExecutor(16), [handler])
    server.add_insecure_port("[::]:8000")
    server.start()
    server.wait_for_termination()


def work() -> None:
    while True:
        try:
            suffer()
            redis_at("jobs").blpop("mails", 2)
        except redis.RedisError as error:
            print("no job:", error)
            time.sleep(1)


def report_to_nobody() -> None:
    """Fails for ever, and harms nothing."""
    while True:
        try:
            socket.create_connection(("nx-collector.example", 4317), 1).close()
        except OSError as error:
            print("error: cannot export metrics:", error)
        time.sleep(1)


signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
if sys.argv[1] == "prices":
    serve_prices()
elif sys.argv[1] == "worker":
    work()
else:
    threading.Thread(target=report_to_nobody, daemon=True).start()
    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer.address_family = socket.AF_INET6
    ThreadingHTTPServer(("::", 8000), Handler).serve_forever()
