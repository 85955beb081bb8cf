"""Servers and clients for the tests of requests between services. Clients print JSON."""
import collections
import http.client
import json
import os
import socket
import sys
import threading
import time

ME = socket.gethostname()


def wsgi(request, start):
    """Answers with the task's name and the client's address, after the seconds in the query."""
    if request["PATH_INFO"] == "/begun":
        open("/tmp/begun", "w").close()
    while os.path.exists("/tmp/hang"):
        time.sleep(0.1)
    time.sleep(float(request["QUERY_STRING"] or 0))
    request["wsgi.input"].read()
    body = f"{ME} {request['REMOTE_ADDR'].removeprefix('::ffff:')}".encode()
    start("200 OK", [("Content-Length", str(len(body)))])
    return [body]


def ask(host, port, count, method="GET", path="/", *headers):
    """Counts the answers on one connection. With a count of 0 it goes on until /tmp/stop exists."""
    connection, answers = http.client.HTTPConnection(host, int(port), timeout=20), collections.Counter()
    headers = dict(header.split("=") for header in headers)
    while answers.total() < int(count) or count == "0" and not os.path.exists("/tmp/stop"):
        try:
            connection.request(method, path, headers=headers)
            response = connection.getresponse()
            body = response.read().decode()
            answers[body if response.status == 200 else str(response.status)] += 1
        except (OSError, http.client.HTTPException) as error:
            answers[type(error).__name__] += 1
            connection.close()
        if count == "0":
            open("/tmp/asking", "w").close()
    print(json.dumps(answers))


def crowd(host, port, rate, path):
    """Opens so many connections a second until /tmp/stop exists. Each client waits for one second."""
    def visit():
        connection = http.client.HTTPConnection(host, int(port), timeout=1)
        try:
            connection.request("GET", path)
            connection.getresponse().read()
        except (OSError, http.client.HTTPException):
            pass
        connection.close()

    while not os.path.exists("/tmp/stop"):
        threading.Thread(target=visit).start()
        time.sleep(1 / float(rate))


def timed(host, port):
    """Uses one connection. For each line of its input it asks 20 times, and prints the longest wait in ms."""
    connection = http.client.HTTPConnection(host, int(port), timeout=20)
    for _ in sys.stdin:
        longest = 0
        for _ in range(20):
            began = time.monotonic()
            connection.request("GET", "/")
            response = connection.getresponse()
            assert response.read() and response.status == 200, response.status
            longest = max(longest, time.monotonic() - began)
        print(int(longest * 1000), flush=True)


def peer(host, port):
    """The address that a connection seems to have."""
    with socket.create_connection((host, int(port))) as connection:
        print(json.dumps({"%s %d" % connection.getpeername()[:2]: 1}))


def idle(host, port):
    """Keeps a connection with a small window until its input ends."""
    with socket.socket() as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16384)
        connection.connect((host, int(port)))
        connection.sendall(b"GET /")
        print("{}", flush=True)
        sys.stdin.read()


def grpc_server():
    import grpc
    from concurrent.futures import ThreadPoolExecutor

    def missing(_, context):
        context.abort(grpc.StatusCode.NOT_FOUND, "not here")

    methods = {
        "Who": grpc.unary_unary_rpc_method_handler(lambda *_: ME.encode()),
        "Echo": grpc.stream_stream_rpc_method_handler(lambda messages, _: messages),
        "Missing": grpc.unary_unary_rpc_method_handler(missing),
    }
    server = grpc.server(ThreadPoolExecutor(4), [grpc.method_handlers_generic_handler("S", methods)])
    server.add_insecure_port("[::]:50051")
    server.start()
    server.wait_for_termination()


def grpc_client(target):
    """Uses one channel. For each line of its input it makes that many calls, and counts the answers."""
    import grpc

    channel = grpc.insecure_channel(target)
    messages = [bytes([number]) * 100_000 for number in range(30)]
    for line in sys.stdin:
        answers = collections.Counter()
        for method in ["Who"] * int(line) + ["Missing"]:
            try:
                answers[channel.unary_unary(f"/S/{method}")(b"", timeout=20).decode()] += 1
            except grpc.RpcError as error:
                answers[f"{error.code().name}: {error.details()}"] += 1
        answers["echoed"] = int(list(channel.stream_stream("/S/Echo")(iter(messages))) == messages)
        print(json.dumps(answers), flush=True)


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
