//! A program for each resolver library. `PROGRAM NAME TIMES` prints a line for each lookup, with the
//! addresses in the order in which an application would try them.

use super::Place;
use shoal_tests::Outcome;
use std::{net::IpAddr, process::Command};

/// It asks for a port, as most programs in C do. Java and Node.js ask glibc without one.
const C: &str = r#"
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
int main(int count, char **words) {
    for (int left = atoi(words[2]); left > 0; left--) {
        struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *found;
        char text[64];
        if (getaddrinfo(words[1], "80", &hints, &found)) found = NULL;
        for (; found; found = found->ai_next) {
            getnameinfo(found->ai_addr, found->ai_addrlen, text, sizeof text, 0, 0, NI_NUMERICHOST);
            printf("%s ", text);
        }
        puts(";");
    }
}
"#;

const GO: &str = r#"
package main
import ("fmt"; "net"; "os"; "strconv"; "strings")
func main() {
    times, _ := strconv.Atoi(os.Args[2])
    for ; times > 0; times-- {
        found, _ := net.LookupHost(os.Args[1])
        fmt.Println(strings.Join(found, " "), ";")
    }
}
"#;

const JAVA: &str = r#"
import java.net.*;
class Lookups {
    public static void main(String[] words) {
        java.security.Security.setProperty("networkaddress.cache.ttl", "0");
        for (int left = Integer.parseInt(words[1]); left > 0; left--) {
            try {
                for (var found : InetAddress.getAllByName(words[0]))
                    System.out.print(found.getHostAddress() + " ");
            } catch (UnknownHostException none) {}
            System.out.println(";");
        }
    }
}
"#;

const NODE: &str = r#"
(async () => {
    for (let left = process.argv[3]; left > 0; left--) {
        const found = await require("dns").promises.lookup(process.argv[2], {all: true}).catch(() => []);
        console.log(found.map(entry => entry.address).join(" "), ";");
    }
})();
"#;

const C_ARES: &str = "
import pycares, select, socket, sys
def found(result, error):
    print(*([] if error else [node.addr[0].decode() for node in result.nodes]), ';')
for _ in range(int(sys.argv[2])):
    channel = pycares.Channel()
    channel.getaddrinfo(sys.argv[1], 80, found, type=socket.SOCK_STREAM)
    while any(sockets := channel.getsock()):
        readable, writable, _ = select.select(*sockets, [], channel.timeout())
        for fd in readable: channel.process_fd(fd, pycares.ARES_SOCKET_BAD)
        for fd in writable: channel.process_fd(pycares.ARES_SOCKET_BAD, fd)
        if not readable and not writable:
            channel.process_fd(pycares.ARES_SOCKET_BAD, pycares.ARES_SOCKET_BAD)
";

pub(super) struct Library {
    pub(super) name: &'static str,
    command: Vec<String>,
}

impl Library {
    /// Builds the programs of all libraries.
    pub(super) fn all(place: &Place<'_>) -> Vec<Library> {
        let directory = place.cluster.directory().to_str().unwrap();
        let source = |name: &str, text: &str| place.file(name, text).to_str().unwrap().to_owned();
        let build = |command: &[&str]| {
            let mut compiler = Command::new(command[0]);
            compiler.args(&command[1..]).current_dir(directory);
            compiler.env("GOCACHE", format!("{directory}/go-cache")).env("GO111MODULE", "off");
            Outcome::of(&mut compiler).unwrap().ok().unwrap();
        };
        let [glibc, musl, go] =
            ["glibc", "musl", "go"].map(|name| format!("{directory}/by-{name}"));
        let in_c = source("lookups.c", C);
        build(&["cc", "-o", &glibc, &in_c]);
        build(&["musl-gcc", "-static", "-o", &musl, &in_c]);
        build(&["go", "build", "-o", &go, &source("lookups.go", GO)]);
        build(&["java", "-m", "jdk.compiler/com.sun.tools.javac.Main", &source("L.java", JAVA)]);
        let library = |name, command: &[&str]| Library {
            name,
            command: command.iter().map(|word| (*word).to_owned()).collect(),
        };
        vec![
            library("glibc", &[&glibc]),
            library("musl", &[&musl]),
            library("Go", &[&go]),
            library("Java", &["java", "-XX:TieredStopAtLevel=1", "-cp", directory, "Lookups"]),
            library("Node.js", &["node", &source("lookups.js", NODE)]),
            // Debian's Python has the package.
            library("c-ares", &["/usr/bin/python3", &source("lookups.py", C_ARES)]),
        ]
    }

    /// The addresses of each lookup.
    pub(super) fn look_up(
        &self,
        place: &Place<'_>,
        name: &str,
        times: usize,
    ) -> anyhow::Result<Vec<Vec<IpAddr>>> {
        let count = times.to_string();
        let command = self.command.iter().map(String::as_str).chain([name, &count]);
        let output = place.run(&Vec::from_iter(command))?.ok()?;
        let addresses = |line: &str| line.split_whitespace().map(str::parse).collect();
        let lookups: Vec<Vec<IpAddr>> =
            output.trim().split_terminator(';').map(addresses).collect::<Result<_, _>>()?;
        anyhow::ensure!(lookups.len() == times, "{} printed {output}", self.name);
        Ok(lookups)
    }
}
