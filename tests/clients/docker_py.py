"""The Docker SDK for Python, used as its manual shows. The argument selects what is run.

A node with the image IMAGE is at DOCKER_HOST. Every function removes what it creates.
"""

import io
import sys
import tarfile
import threading

import docker
from docker.errors import APIError, BuildError, ContainerError, ImageNotFound, NotFound

IMAGE = "shoal-web:1"
SLEEP = ["sh", "-c", "trap 'exit 0' TERM; sleep 1000 & wait"]


def refused(kind, call, *words):
    """Calls a function that must raise an exception of this kind with these words."""
    try:
        call()
    except kind as error:
        text = str(error)
        assert all(word in text for word in words), text
        return error
    raise AssertionError(f"no {kind.__name__}")


def run(client):
    assert client.containers.run(IMAGE, ["echo", "said"], remove=True) == b"said\n"
    both = client.containers.run(
        IMAGE, ["sh", "-c", "echo out; echo err >&2"], remove=True, stdout=True, stderr=True
    )
    assert sorted(both.split()) == [b"err", b"out"], both
    failed = refused(
        ContainerError,
        lambda: client.containers.run(IMAGE, ["sh", "-c", "echo why >&2; exit 3"], remove=True),
        "non-zero exit status 3",
    )
    assert failed.stderr == b"why\n", failed.stderr
    refused(ImageNotFound, lambda: client.containers.create("py-absent:1"), "py-absent:1")
    container = client.containers.create(IMAGE, "missing")
    refused(APIError, container.start, "executable file not found")
    container.remove()


def detached(client):
    container = client.containers.run(
        IMAGE,
        ["sh", "-c", "trap 'exit 4' TERM; echo one; echo two; while :; do sleep .1; done"],
        detach=True,
        name="py-detached",
        labels={"py": "detached"},
        environment={"A": "1"},
        mem_limit="64m",
        restart_policy={"Name": "no"},
    )
    try:
        assert client.containers.list(filters={"label": "py=detached"}) == [container]
        assert container.status == "created"
        container.reload()
        assert container.status == "running"
        assert container.image.tags == [IMAGE], container.image.tags
        stream = container.logs(stream=True, follow=True)
        assert b"".join(next(stream) for _ in range(2)) == b"one\ntwo\n"
        assert container.top()["Titles"][0] == "UID"
        container.pause()
        container.unpause()
        container.rename("py-renamed")
        container.update(mem_limit="128m", memswap_limit="128m")
        container.reload()
        assert container.name == "py-renamed"
        assert container.attrs["HostConfig"]["Memory"] == 128 << 20
        container.stop(timeout=10)
        assert list(stream) == []
        assert container.wait()["StatusCode"] == 4
        container.restart()
        container.kill()
        assert container.wait()["StatusCode"] == 137
    finally:
        container.remove(force=True)
    refused(NotFound, container.reload, "No such container")


def execs(client):
    container = client.containers.run(IMAGE, SLEEP, detach=True)
    try:
        code, output = container.exec_run(["sh", "-c", "echo $A; exit 5"], environment={"A": "a"})
        assert (code, output) == (5, b"a\n"), (code, output)
        _, (out, err) = container.exec_run(["sh", "-c", "echo out; echo err >&2"], demux=True)
        assert (out, err) == (b"out\n", b"err\n"), (out, err)
        _, stream = container.exec_run(["sh", "-c", "echo a; sleep .1; echo b"], stream=True)
        assert b"".join(stream) == b"a\nb\n"
        _, output = container.exec_run("id -u", user="app", tty=True)
        assert output == b"1000\r\n", output
        _, socket = container.exec_run("cat", stdin=True, socket=True)
        socket._sock.sendall(b"typed\n")
        # A frame of standard output: 8 bytes of header, then the text.
        frame = socket.read(14)
        assert frame == b"\1\0\0\0\0\0\0\6typed\n", frame
        socket._sock.close()
    finally:
        container.remove(force=True)


def archives(client):
    container = client.containers.run(IMAGE, SLEEP, detach=True)
    try:
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as tar:
            entry = tarfile.TarInfo("note")
            entry.size = 5
            tar.addfile(entry, io.BytesIO(b"there"))
        assert container.put_archive("/tmp", packed.getvalue())
        assert container.exec_run("cat /tmp/note").output == b"there"
        chunks, stat = container.get_archive("/tmp/note")
        assert (stat["name"], stat["size"]) == ("note", 5), stat
        with tarfile.open(fileobj=io.BytesIO(b"".join(chunks))) as tar:
            assert tar.extractfile("note").read() == b"there"
        refused(NotFound, lambda: container.get_archive("/missing"), "/missing")
        refused(NotFound, lambda: container.put_archive("/missing", packed.getvalue()), "/missing")
        assert {"Path": "/tmp/note", "Kind": 1} in container.diff()
        image = container.commit("py-kept", "1", changes="CMD cat /tmp/note")
        assert client.containers.run(image, remove=True) == b"there"
        client.images.remove("py-kept:1")
    finally:
        container.remove(force=True)


def stats(client):
    container = client.containers.run(IMAGE, SLEEP, detach=True)
    try:
        once = container.stats(stream=False)
        assert once["memory_stats"]["usage"] > 0, once
        assert once["precpu_stats"]["cpu_usage"]["total_usage"] > 0, once
        assert once["networks"]["eth0"]["rx_bytes"] >= 0, once
        stream = container.stats(decode=True)
        first, second = next(stream), next(stream)
        assert first["id"] == second["id"] == container.id
        assert first["read"] < second["read"]
    finally:
        container.remove(force=True)


def events(client):
    stream = client.events(decode=True, filters={"type": "container", "label": "py=events"})
    seen = []

    def read():
        for event in stream:
            seen.append(event)
            if event["Action"] == "destroy":
                return

    reader = threading.Thread(target=read, daemon=True)
    reader.start()
    client.containers.run(IMAGE, "false", detach=True, labels={"py": "events"}).wait()
    client.containers.prune(filters={"label": "py=events"})
    reader.join(30)
    assert [event["Action"] for event in seen] == ["create", "start", "die", "destroy"], seen
    attributes = seen[2]["Actor"]["Attributes"]
    assert (attributes["exitCode"], attributes["image"], attributes["py"]) == ("1", IMAGE, "events")
    stream.close()


def networks(client):
    network = client.networks.create("py-net", driver="bridge", labels={"py": "net"})
    server = client.containers.run(
        IMAGE, detach=True, name="py-server", ports={"80/tcp": ("127.0.0.1", None)}
    )
    try:
        refused(APIError, lambda: client.networks.create("py-net"), "already exists")
        network.connect(server, aliases=["www"])
        server.reload()
        bound = server.ports["80/tcp"][0]
        assert bound["HostIp"] == "127.0.0.1" and int(bound["HostPort"]) > 0, bound
        assert sorted(server.attrs["NetworkSettings"]["Networks"]) == ["bridge", "py-net"]
        network.reload()
        assert network.containers == [server]
        page = client.containers.run(
            IMAGE, "wget -q -O - http://www/", network="py-net", remove=True
        )
        assert page.startswith(b"task="), page
        refused(APIError, network.remove, "has active endpoints")
        network.disconnect(server)
        network.remove()
        assert client.networks.list(names=["py-net"]) == []
    finally:
        server.remove(force=True)
        client.networks.prune(filters={"label": "py=net"})


def volumes(client):
    volume = client.volumes.create("py-volume", labels={"py": "volume"})
    mount = {"py-volume": {"bind": "/data", "mode": "rw"}}
    client.containers.run(IMAGE, ["sh", "-c", "echo kept >/data/note"], volumes=mount, remove=True)
    mount = [docker.types.Mount("/data", "py-volume", read_only=True)]
    container = client.containers.create(IMAGE, "cat /data/note", mounts=mount)
    try:
        container.start()
        assert container.wait()["StatusCode"] == 0
        assert container.logs() == b"kept\n"
        refused(APIError, volume.remove, "volume is in use")
    finally:
        container.remove()
        volume.remove()
    refused(NotFound, lambda: client.volumes.get("py-volume"), "no such volume")


def images(client):
    image = client.images.get(IMAGE)
    assert image.tag("py-image", "2")
    assert client.images.list("py-image")[0].id == image.id
    saved = b"".join(client.images.get("py-image:2").save(named=True))
    client.images.remove("py-image:2")
    assert client.images.load(saved)[0].tags
    client.images.remove("py-image:2")


def build(client):
    def of(steps):
        return client.images.build(fileobj=io.BytesIO(f"FROM {IMAGE}\n{steps}".encode()))[0]

    image = of("RUN echo built >/note")
    assert client.containers.run(image.id, ["cat", "/note"], remove=True) == b"built\n"
    image.remove()
    refused(BuildError, lambda: of("RUN exit 3"), "returned a non-zero code: 3")


def node(client):
    assert client.ping()
    assert client.version()["ApiVersion"] >= "1.44"
    assert client.info()["Images"] >= 1
    assert client.df()["Images"]


if __name__ == "__main__":
    part = sys.argv[1]
    globals()[part](docker.from_env())
