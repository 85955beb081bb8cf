//! The commands that Docker does not have, with examples.

/// A command that Docker does not have.
#[derive(Debug)]
pub struct OwnCommand {
    /// The words after `shoal`.
    pub name: &'static str,
    /// Command lines, at least one for each subcommand.
    pub examples: &'static [&'static str],
}

/// Shoal's own commands, sorted by name.
pub const OWN_COMMANDS: &[OwnCommand] = &[
    OwnCommand {
        name: "address",
        examples: &[
            "shoal address create 192.0.2.100",
            "shoal address ls",
            "shoal address rm 192.0.2.100",
        ],
    },
    OwnCommand {
        name: "alert",
        examples: &[
            "shoal alert add ops --webhook https://alerts.example.com/hook",
            "shoal alert ls",
            "shoal alert test ops",
            "shoal alert mute node2 --for 2h",
            "shoal alert unmute node2",
            "shoal alert rm ops",
        ],
    },
    OwnCommand {
        name: "audit",
        examples: &["shoal audit --since 24h --user ci", "shoal audit --result refused"],
    },
    OwnCommand {
        name: "backup",
        examples: &[
            "shoal backup enable --repository sftp:vault:/shoal --password-file pw.txt",
            "shoal backup run shop_data",
            "shoal backup ls",
            "shoal backup test shop_data",
            "shoal backup restore shop_data --as shop_data_copy",
            "shoal backup accept shop_data",
            "shoal backup recover",
            "shoal backup disable",
        ],
    },
    OwnCommand {
        name: "ban",
        examples: &[
            "shoal ban 203.0.113.0/24 --for 7d",
            "shoal ban --file blocklist.txt",
            "shoal ban ls",
        ],
    },
    OwnCommand {
        name: "bundle",
        examples: &["shoal bundle create -c shop.yml --images -o shop.dab"],
    },
    OwnCommand {
        name: "compose",
        examples: &[
            "shoal compose up -d --build",
            "shoal compose exec db psql",
            "shoal compose run --rm web ./manage.py migrate",
            "shoal compose ps --all",
            "shoal compose logs -f web",
            "shoal compose cp db:/backup.sql .",
            "shoal compose stop web",
            "shoal compose start web",
            "shoal compose restart web",
            "shoal compose build --no-cache",
            "shoal compose pull",
            "shoal compose config --services",
            "shoal compose down -v",
            "shoal compose rm -s web",
            "shoal compose ls",
            "shoal compose version",
        ],
    },
    OwnCommand { name: "connect", examples: &["shoal connect laptop.conf"] },
    OwnCommand {
        name: "daemon",
        examples: &[
            "shoal daemon --ui",
            "shoal daemon --validate --config-file /etc/shoal/daemon.json",
        ],
    },
    OwnCommand {
        name: "deploy",
        examples: &["shoal deploy shop.dab --secret db_password=password.txt"],
    },
    OwnCommand { name: "doctor", examples: &["shoal doctor", "shoal doctor 192.0.2.1:2377"] },
    OwnCommand {
        name: "flows",
        examples: &["shoal flows --service shop_web --verdict dropped", "shoal flows --requests"],
    },
    OwnCommand {
        name: "http",
        examples: &[
            "shoal http enable --email admin@example.com",
            "shoal http inspect",
            "shoal http routes",
            "shoal http certificates",
            "shoal http trace https://shop.example.com/cart",
            "shoal http resolver add wildcard --cloudflare --secret cloudflare_token",
            "shoal http resolver rm wildcard",
            "shoal http import proxy_traefik --dry-run",
            "shoal http disable",
        ],
    },
    OwnCommand { name: "image send", examples: &["shoal image send shop/web:1.2"] },
    OwnCommand {
        name: "init",
        examples: &[
            "shoal init",
            "shoal init --advertise-addr 192.0.2.1",
            "shoal init ssh://root@node1 ssh://root@node2 ssh://root@node3",
        ],
    },
    OwnCommand { name: "join", examples: &["shoal join TOKEN@192.0.2.1:2377"] },
    OwnCommand {
        name: "lb",
        examples: &["shoal lb inspect shop_web", "shoal lb trace shop_web shop_db:5432"],
    },
    OwnCommand {
        name: "log-level",
        examples: &["shoal log-level info,shoal_agent=debug", "shoal log-level --reset"],
    },
    OwnCommand { name: "metrics", examples: &["shoal metrics config --address node1:2376"] },
    OwnCommand { name: "migrate", examples: &["shoal migrate --dry-run", "shoal migrate shop"] },
    OwnCommand { name: "network guests", examples: &["shoal network guests"] },
    OwnCommand {
        name: "network invite",
        examples: &["shoal network invite shop_default laptop --for 8h > laptop.conf"],
    },
    OwnCommand { name: "network revoke", examples: &["shoal network revoke laptop"] },
    OwnCommand { name: "node add", examples: &["shoal node add --role manager ssh://root@node4"] },
    OwnCommand { name: "node stats", examples: &["shoal node stats --no-stream"] },
    OwnCommand { name: "overlay", examples: &["shoal overlay ls", "shoal overlay check --all"] },
    OwnCommand { name: "policy", examples: &["shoal policy suggest shop"] },
    OwnCommand { name: "service exec", examples: &["shoal service exec -it shop_web sh"] },
    OwnCommand { name: "service explain", examples: &["shoal service explain shop_web"] },
    OwnCommand { name: "service stats", examples: &["shoal service stats shop_web"] },
    OwnCommand {
        name: "stack history",
        examples: &["shoal stack history shop", "shoal stack history shop 3 5"],
    },
    OwnCommand { name: "stack logs", examples: &["shoal stack logs --follow --since 10m shop"] },
    OwnCommand {
        name: "stack rollback",
        examples: &["shoal stack rollback shop", "shoal stack rollback shop 3 --dry-run"],
    },
    OwnCommand {
        name: "status",
        examples: &[
            "shoal status",
            "shoal status --probe --all",
            "shoal status --explain disk-full",
        ],
    },
    OwnCommand { name: "support-bundle", examples: &["shoal support-bundle -o report.tar.gz"] },
    OwnCommand { name: "swarm backup", examples: &["shoal swarm backup cluster.backup"] },
    OwnCommand { name: "swarm format", examples: &["shoal swarm format"] },
    OwnCommand { name: "swarm restore", examples: &["shoal swarm restore cluster.backup"] },
    OwnCommand {
        name: "token",
        examples: &[
            "shoal token create ci --role deployer --stack shop --expires 30d",
            "shoal token ls",
            "shoal token rm ci",
        ],
    },
    OwnCommand { name: "top", examples: &["shoal top", "shoal top --requests shop_web"] },
    OwnCommand { name: "unban", examples: &["shoal unban 203.0.113.0/24"] },
    OwnCommand {
        name: "upgrade",
        examples: &["shoal upgrade ssh://root@node1 ssh://root@node2 ssh://root@node3"],
    },
    OwnCommand {
        name: "volume backup",
        examples: &["shoal volume backup shop_data -o shop_data.tar"],
    },
    OwnCommand {
        name: "volume convert",
        examples: &["shoal volume convert /srv/shop/data shop_rows"],
    },
    OwnCommand {
        name: "volume move",
        examples: &["shoal volume move shop_data node2 --bandwidth 20m"],
    },
    OwnCommand {
        name: "volume recover",
        examples: &["shoal volume recover shop_data --list", "shoal volume recover shop_data"],
    },
    OwnCommand {
        name: "volume restore",
        examples: &["shoal volume restore shop_data -i shop_data.tar"],
    },
    OwnCommand { name: "volume start-empty", examples: &["shoal volume start-empty shop_cache"] },
    OwnCommand { name: "volume takeover", examples: &["shoal volume takeover shop_data"] },
    OwnCommand { name: "volume unprotect", examples: &["shoal volume unprotect shop_data"] },
    OwnCommand { name: "volume use", examples: &["shoal volume use shop_data node2"] },
    OwnCommand { name: "volume where", examples: &["shoal volume where"] },
];
