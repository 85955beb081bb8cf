"""Stores a row for each request, and answers with its release and the number of rows."""
import glob
import http.server
import signal
import subprocess
import threading

RELEASE = "first"
PSQL = [*glob.glob("/pg/usr/lib/postgresql/*/bin/psql"), "-qAt", "-h", "db", "-U", "postgres", "-c"]


class Visits(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        rows = subprocess.check_output([*PSQL, "insert into visits default values returning n"], text=True)
        with open("/greeting") as greeting:
            body = f"{greeting.read().strip()} {RELEASE} {rows}".encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


# Replicas that start together may both try to create the table, and one of them is enough.
subprocess.call([*PSQL, "create table if not exists visits (n serial)"])
server = http.server.ThreadingHTTPServer(("", 80), Visits)
server.daemon_threads = False
signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
server.serve_forever()
server.server_close()
