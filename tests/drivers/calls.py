"""A gRPC server and client of grpcio. A request's text says what the server does with it.

calls.py serve PORT
calls.py ADDRESS TEXT TIMES AT_ONCE    prints the sum of the calls' seconds
"""

import asyncio
import contextlib
import sys
import time

import grpc


async def answer(request, context):
    await asyncio.sleep({b"slow": 1, b"hang": 3600}.get(request, 0))
    if request == b"fail-late":
        await context.send_initial_metadata([])
    if request.startswith(b"fail"):
        await context.abort(grpc.StatusCode.INTERNAL, "broken")
    return bytes(40_000 if request == b"large" else 0)


async def serve(port):
    methods = {"Call": grpc.unary_unary_rpc_method_handler(answer)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("test", methods)])
    server.add_insecure_port(f"[::]:{port}")
    await server.start()
    await server.wait_for_termination()


async def call(address, text, times, at_once):
    async def one_by_one(method):
        began = time.monotonic()
        for _ in range(int(times) // int(at_once)):
            with contextlib.suppress(grpc.RpcError):
                await method(text.encode(), timeout=2 if text == "hang" else 60)
        return time.monotonic() - began

    async with grpc.aio.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
        await channel.channel_ready()
        method = channel.unary_unary("/test/Call")
        print(sum(await asyncio.gather(*(one_by_one(method) for _ in range(int(at_once))))))


asyncio.run(serve(sys.argv[2]) if sys.argv[1] == "serve" else call(*sys.argv[1:]))
