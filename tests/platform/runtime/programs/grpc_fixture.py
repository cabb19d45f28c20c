"""A gRPC service whose messages are plain bytes."""

import os
from concurrent.futures import ThreadPoolExecutor

import grpc


def unary(request, context):
    headers = dict(context.invocation_metadata())
    seen = {"request-bytes": len(request), "caller": headers.get("dujiang-caller"), "is-traced": "traceparent" in headers}
    context.set_trailing_metadata([(name, str(value)) for name, value in seen.items()])
    return request.upper()


def stream(requests, _):
    return (request.upper() for request in requests)


def fail(_, context):
    context.abort(grpc.StatusCode.FAILED_PRECONDITION, "the account is closed")


methods = {
    "Unary": grpc.unary_unary_rpc_method_handler(unary),
    "Stream": grpc.stream_stream_rpc_method_handler(stream),
    "Fail": grpc.unary_unary_rpc_method_handler(fail),
}
server = grpc.server(ThreadPoolExecutor(4), handlers=[grpc.method_handlers_generic_handler("suite.Echo", methods)])
server.add_insecure_port(f"{os.environ['HOST']}:{os.environ['PORT']}")
server.start()
server.wait_for_termination()
