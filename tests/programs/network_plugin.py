"""A network and IPAM plugin for tests: `network_plugin.py NAME DIRECTORY`.

A network is a Linux bridge with the gateways' addresses, and an endpoint is a veth pair. The program
returns when it listens, and goes on in the background. It uses these files in DIRECTORY:

  calls   gets a line for each call, apart from the handshake
  held    has the networks, endpoints, pools and addresses that were not given back, as JSON
  fault   is read at each call: `METHOD error`, `METHOD hang`, `METHOD die` or `METHOD ANSWER`.
          All but the first happen after the work is done
  pid     has the id of the process

On a network with the option `lease=10.1.2`, the driver chooses the addresses, as a DHCP client
would. With `ask=yes` it asks the daemon at DOCKER_HOST before it answers. If NAME ends with
`mac`, the IPAM driver requires MAC addresses.
"""

import http.client
import http.server
import ipaddress
import json
import os
import socket
import socketserver
import subprocess
import sys
import threading
import time

NAME, DIRECTORY = sys.argv[1], os.path.abspath(sys.argv[2])
GENERIC = "com.docker.network.generic"
HANDSHAKE = ("Activate", "GetCapabilities", "GetDefaultAddressSpaces")
LONGEST_HANG_S = 60

lock = threading.Lock()
held = {}


def path(name):
    return os.path.join(DIRECTORY, name)


def ip(words, check=True):
    subprocess.run(["ip", *words.split()], check=check, capture_output=True)


def ask_daemon(route):
    connection = http.client.HTTPConnection("daemon")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.settimeout(10)
    connection.sock.connect(os.environ["DOCKER_HOST"].removeprefix("unix://"))
    connection.request("GET", route)
    answer = connection.getresponse()
    if answer.status != 200:
        raise RuntimeError(f"the daemon answers {route} with {answer.status}")


def options_of(request):
    given = (request.get("Options") or {}).get(GENERIC)
    return given or held.get(f"network {request.get('NetworkID')}", {})


def make_bridge(network):
    bridge = "tb" + network[:8]
    ip(f"link add {bridge} up type bridge", check=False)
    for gateway in held[f"network {network}"]["gateways"]:
        ip(f"address replace {gateway} dev {bridge}" + (" nodad" if ":" in gateway else ""))


def create_network(request):
    options = options_of(request)
    pools = (request["IPv4Data"] or []) + (request["IPv6Data"] or [])
    gateways = [pool["Gateway"] for pool in pools if pool.get("Gateway")]
    if "lease" in options:
        gateways = [options["lease"] + ".1/24"]
    held[f"network {request['NetworkID']}"] = {**options, "gateways": gateways}
    make_bridge(request["NetworkID"])


def delete_network(request):
    del held[f"network {request['NetworkID']}"]
    ip("link del tb" + request["NetworkID"][:8])


def create_endpoint(request):
    end, options = request["EndpointID"][:8], options_of(request)
    ip(f"link add th{end} up master tb{request['NetworkID'][:8]} type veth peer name tc{end}")
    host = min(set(range(100, 200)) - {v for k, v in held.items() if k.startswith("endpoint")})
    held[f"endpoint {request['EndpointID']}"] = host
    if "lease" in options:
        mac = f"02:00:00:00:00:{host:02x}"
        return {"Interface": {"Address": f"{options['lease']}.{host}/24", "MacAddress": mac}}


def delete_endpoint(request):
    del held[f"endpoint {request['EndpointID']}"]
    ip("link del th" + request["EndpointID"][:8], check=False)


def join(request):
    options = options_of(request)
    answer = {"InterfaceName": {"SrcName": "tc" + request["EndpointID"][:8], "DstPrefix": "net"}}
    for gateway in options["gateways"]:
        answer["GatewayIPv6" if ":" in gateway else "Gateway"] = gateway.split("/")[0]
    if "route" in options:
        route = {"Destination": options["route"], "RouteType": 0, "NextHop": answer["Gateway"]}
        answer["StaticRoutes"] = [route]
    return answer


def request_pool(request):
    pool = request["Pool"] or ("fd00:77::/64" if request["V6"] else "10.77.0.0/24")
    if f"pool {pool}" in held:
        raise RuntimeError(f"{pool} is in use")
    held[f"pool {pool}"] = True
    return {"PoolID": pool, "Pool": pool}


def release_pool(request):
    del held[f"pool {request['PoolID']}"]


def request_address(request):
    pool = ipaddress.ip_network(request["PoolID"])
    free = (str(pool[n]) for n in range(50, 100) if f"address {pool[n]}" not in held)
    address = request["Address"] or next(free)
    if f"address {address}" in held:
        raise RuntimeError(f"{address} is in use")
    held[f"address {address}"] = True
    return {"Address": f"{address}/{pool.prefixlen}"}


def release_address(request):
    del held[f"address {request['Address']}"]


METHODS = {
    "Plugin.Activate": lambda _: {"Implements": ["NetworkDriver", "IpamDriver"]},
    "NetworkDriver.GetCapabilities": lambda _: {"Scope": "local"},
    "NetworkDriver.CreateNetwork": create_network,
    "NetworkDriver.DeleteNetwork": delete_network,
    "NetworkDriver.CreateEndpoint": create_endpoint,
    "NetworkDriver.DeleteEndpoint": delete_endpoint,
    "NetworkDriver.EndpointOperInfo": lambda _: {"Value": {}},
    "NetworkDriver.Join": join,
    "NetworkDriver.Leave": lambda _: None,
    "NetworkDriver.ProgramExternalConnectivity": lambda _: None,
    "NetworkDriver.RevokeExternalConnectivity": lambda _: None,
    "IpamDriver.GetCapabilities": lambda _: {"RequiresMACAddress": NAME.endswith("mac")},
    "IpamDriver.GetDefaultAddressSpaces": lambda _: {
        "LocalDefaultAddressSpace": "here",
        "GlobalDefaultAddressSpace": "everywhere",
    },
    "IpamDriver.RequestPool": request_pool,
    "IpamDriver.ReleasePool": release_pool,
    "IpamDriver.RequestAddress": request_address,
    "IpamDriver.ReleaseAddress": release_address,
}


def fault_of(method):
    try:
        with open(path("fault")) as file:
            which, fault = file.read().strip().split(" ", 1)
    except (FileNotFoundError, ValueError):
        return None
    return fault if method.endswith("." + which) else None


def answer(method, request):
    fault = fault_of(method)
    if fault == "error":
        raise RuntimeError("out of order")
    if request and options_of(request).get("ask") == "yes":
        ask_daemon("/networks")
        ask_daemon("/containers/json?all=1")
        ask_daemon("/info")
    with lock:
        result = METHODS[method](request) or {}
        with open(path("held.new"), "w") as file:
            json.dump(held, file)
        os.rename(path("held.new"), path("held"))
    if fault == "die":
        os._exit(1)
    end = time.monotonic() + LONGEST_HANG_S
    while fault_of(method) == "hang" and time.monotonic() < end:
        time.sleep(0.05)
    return fault if fault not in (None, "hang") else json.dumps(result)


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        method = self.path[1:]
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        request = json.loads(body or "null")
        if not method.endswith(HANDSHAKE):
            with open(path("calls"), "a") as file:
                print(method, json.dumps(request, sort_keys=True), file=file)
        try:
            status, text = (200, answer(method, request)) if method in METHODS else (404, "")
        except Exception as error:
            status, text = 500, json.dumps({"Err": str(error)})
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


if os.path.exists(path("held")):
    with open(path("held")) as file:
        held.update(json.load(file))
for kind, name in map(str.split, held):
    if kind == "network":
        make_bridge(name)
address = f"/run/docker/plugins/{NAME}.sock"
os.makedirs(os.path.dirname(address), exist_ok=True)
if os.path.exists(address):
    os.remove(address)
server = socketserver.ThreadingUnixStreamServer(address, Handler)
if pid := os.fork():
    with open(path("pid"), "w") as file:
        print(pid, file=file)
    os._exit(0)
os.setsid()
for descriptor in range(3):
    os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
server.serve_forever()
