# Further cases in the format of traefik.yaml, each with several things of one kind:
#   try.py shoal PROGRAM --cases more.yaml

static:
  entrypoints: {web: {port: 80}, websecure: {port: 443}}
  exposed_by_default: false
  network: edge
  rule_syntax: v3
  resolvers: {auto: http-01, zone: dns-01}

cases:
  - name: security headers
    confirmed: "3.7.1"
    basis: source
    services:
      mill_app:
        answers: [{status: 200, headers: {X-Frame-Options: ALLOWALL, Server: mill}}]
        labels:
          traefik.enable: "true"
          traefik.http.middlewares.safe.headers.stsseconds: "31536000"
          traefik.http.middlewares.safe.headers.stsincludesubdomains: "true"
          traefik.http.middlewares.safe.headers.stspreload: "true"
          traefik.http.middlewares.safe.headers.framedeny: "true"
          traefik.http.middlewares.safe.headers.browserxssfilter: "true"
          traefik.http.middlewares.safe.headers.contenttypenosniff: "true"
          traefik.http.middlewares.safe.headers.referrerpolicy: same-origin
          traefik.http.middlewares.safe.headers.contentsecuritypolicy: default-src 'self'; img-src a.test, b.test
          traefik.http.middlewares.safe.headers.permissionspolicy: camera=(), microphone=()
          traefik.http.middlewares.safe.headers.customresponseheaders.server: ""
          traefik.http.middlewares.forced.headers.stsseconds: "60"
          traefik.http.middlewares.forced.headers.forcestsheader: "true"
          traefik.http.middlewares.forced.headers.customframeoptionsvalue: SAMEORIGIN
          traefik.http.middlewares.forced.headers.customrequestheaders.Host: inner.test
          traefik.http.middlewares.behind.headers.stsseconds: "60"
          traefik.http.middlewares.behind.headers.sslproxyheaders.X-Forwarded-Proto: https
          traefik.http.middlewares.proto.headers.customrequestheaders.X-Forwarded-Proto: https
          traefik.http.middlewares.zero.headers.stsseconds: "0"
          traefik.http.middlewares.zero.headers.stspreload: "true"
          traefik.http.middlewares.door.basicauth.users: "ruth:{SHA}y9d312Fly0QUIX09fVAQgBZRSeQ="
          traefik.http.routers.plain.rule: Host(`mill.test`)
          traefik.http.routers.plain.middlewares: safe
          traefik.http.routers.secure.rule: Host(`mill.test`)
          traefik.http.routers.secure.middlewares: safe
          traefik.http.routers.secure.tls: "true"
          traefik.http.routers.forced.rule: Host(`forced.test`)
          traefik.http.routers.forced.middlewares: forced
          traefik.http.routers.behind.rule: Host(`behind.test`)
          traefik.http.routers.behind.middlewares: proto,behind
          traefik.http.routers.zero.rule: Host(`zero.test`)
          traefik.http.routers.zero.middlewares: zero
          traefik.http.routers.zero.tls: "true"
          traefik.http.routers.door.rule: Host(`door.test`)
          traefik.http.routers.door.middlewares: safe,door
          traefik.http.services.mill.loadbalancer.server.port: "80"
    requests:
      - url: "https://mill.test/"
        to: "mill_app:80"
        response: {Strict-Transport-Security: max-age=31536000; includeSubDomains; preload, X-Frame-Options: DENY,
                   X-Xss-Protection: 1; mode=block, X-Content-Type-Options: nosniff, Referrer-Policy: same-origin,
                   Content-Security-Policy: "default-src 'self'; img-src a.test, b.test", Server: null,
                   Permissions-Policy: "camera=(), microphone=()"}
      - {url: "http://mill.test/", to: "mill_app:80", response: {Strict-Transport-Security: null}}
      - {url: "http://forced.test/", to: "mill_app:80", seen: {Host: inner.test, X-Forwarded-Host: forced.test},
         response: {Strict-Transport-Security: max-age=60, X-Frame-Options: SAMEORIGIN}}
      - {url: "http://behind.test/", to: "mill_app:80", response: {Strict-Transport-Security: max-age=60}}
      - {url: "https://zero.test/", to: "mill_app:80", response: {Strict-Transport-Security: null}}
      - {url: "http://door.test/", status: 401, response: {X-Frame-Options: DENY}}

  - name: CORS and allowed hosts
    confirmed: "3.7.1"
    basis: source
    services:
      quay_api:
        answers: [{path: /varied, status: 200, headers: {Vary: Cookie}}]
        labels:
          traefik.enable: "true"
          traefik.http.middlewares.cors.headers.accesscontrolalloworiginlist: https://a.test,https://b.test
          traefik.http.middlewares.cors.headers.accesscontrolalloworiginlistregex: ^https://[a-z]+\.c\.test$
          traefik.http.middlewares.cors.headers.accesscontrolallowmethods: GET, PUT
          traefik.http.middlewares.cors.headers.accesscontrolallowheaders: X-One,X-Two
          traefik.http.middlewares.cors.headers.accesscontrolexposeheaders: X-Count,X-Page
          traefik.http.middlewares.cors.headers.accesscontrolallowcredentials: "true"
          traefik.http.middlewares.cors.headers.accesscontrolmaxage: "100"
          traefik.http.middlewares.cors.headers.addvaryheader: "true"
          traefik.http.middlewares.cors.headers.customresponseheaders.X-Own: "1"
          traefik.http.middlewares.cors.headers.framedeny: "true"
          traefik.http.middlewares.all.headers.accesscontrolalloworiginlist: "*"
          traefik.http.middlewares.hosts.headers.allowedhosts: good.test,other.test
          traefik.http.middlewares.hosts.headers.hostsproxyheaders: X-Site
          traefik.http.routers.cors.rule: Host(`quay.test`)
          traefik.http.routers.cors.middlewares: cors
          traefik.http.routers.all.rule: Host(`all.test`)
          traefik.http.routers.all.middlewares: all
          traefik.http.routers.hosts.rule: Host(`good.test`) || Host(`bad.test`)
          traefik.http.routers.hosts.middlewares: hosts
          traefik.http.services.quay.loadbalancer.server.port: "80"
    requests:
      - url: "http://quay.test/"
        method: OPTIONS
        headers: {Origin: "https://b.test", Access-Control-Request-Method: PUT}
        body: ""
        response: {Access-Control-Allow-Origin: "https://b.test", Access-Control-Allow-Methods: "GET,PUT",
                   Access-Control-Allow-Headers: "X-One,X-Two", Access-Control-Max-Age: "100", X-Own: null,
                   Access-Control-Allow-Credentials: "true", Access-Control-Expose-Headers: null, Vary: null,
                   X-Frame-Options: null}
      - {url: "http://quay.test/", method: OPTIONS,
         headers: {Origin: "https://z.test", Access-Control-Request-Method: PUT},
         response: {Access-Control-Allow-Origin: null, Access-Control-Allow-Methods: "GET,PUT"}}
      - {url: "http://quay.test/", method: OPTIONS, headers: {Origin: "https://b.test"}, to: "quay_api:80"}
      - url: "http://quay.test/varied"
        headers: {Origin: "https://x.c.test"}
        to: "quay_api:80"
        response: {Access-Control-Allow-Origin: "https://x.c.test", Access-Control-Expose-Headers: "X-Count,X-Page",
                   Access-Control-Allow-Credentials: "true", Access-Control-Allow-Methods: null, Vary: "Cookie,Origin"}
      - {url: "http://quay.test/", to: "quay_api:80", response: {Access-Control-Allow-Origin: null, Vary: Origin}}
      - {url: "http://all.test/", to: "quay_api:80", response: {Access-Control-Allow-Origin: "*", Vary: null}}
      - {url: "http://all.test/", method: OPTIONS,
         headers: {Origin: "https://z.test", Access-Control-Request-Method: PUT},
         response: {Access-Control-Allow-Origin: "*", Access-Control-Max-Age: "0"}}
      - {url: "http://good.test/", to: "quay_api:80"}
      - {url: "http://bad.test/", status: 500, body: "Bad Host\n"}
      - {url: "http://good.test/", headers: {Host: "good.test:80"}, status: 500}
      - {url: "http://bad.test/", headers: {X-Site: Other.test}, to: "quay_api:80"}

  - name: sticky cookies, and the task's own address as host
    confirmed: "3.7.1"
    basis: source
    services:
      cart_app:
        replicas: 2
        labels:
          traefik.enable: "true"
          traefik.http.routers.named.rule: Host(`named.test`)
          traefik.http.routers.named.service: named
          traefik.http.services.named.loadbalancer.server.port: "80"
          traefik.http.services.named.loadbalancer.sticky.cookie.name: seat
          traefik.http.services.named.loadbalancer.sticky.cookie.secure: "true"
          traefik.http.services.named.loadbalancer.sticky.cookie.httponly: "true"
          traefik.http.services.named.loadbalancer.sticky.cookie.samesite: lax
          traefik.http.services.named.loadbalancer.sticky.cookie.maxage: "60"
          traefik.http.routers.bare.rule: Host(`bare.test`)
          traefik.http.routers.bare.service: bare
          traefik.http.services.bare.loadbalancer.server.port: "80"
          traefik.http.services.bare.loadbalancer.sticky.cookie: "true"
          traefik.http.routers.half.rule: Host(`half.test`)
          traefik.http.routers.half.service: half
          traefik.http.services.half.loadbalancer.server.port: "80"
          traefik.http.services.half.loadbalancer.sticky: "true"
          traefik.http.routers.own.rule: Host(`own.test`)
          traefik.http.routers.own.service: own
          traefik.http.services.own.loadbalancer.server.port: "80"
          traefik.http.services.own.loadbalancer.passhostheader: "false"
          traefik.http.services.own.loadbalancer.responseforwarding.flushinterval: 1ms
    requests:
      - {url: "http://named.test/", to: "cart_app:80",
         response: {Set-Cookie: {matches: "^seat=[0-9a-f]{16}; Path=/; Max-Age=60; HttpOnly; Secure; SameSite=Lax$"}}}
      - {url: "http://named.test/", repeat: 10, keep_cookies: true, to: "cart_app:80", distinct_tasks: 1}
      - {url: "http://named.test/", repeat: 20, headers: {Cookie: seat=gone}, to: "cart_app:80", distinct_tasks: 2}
      - {url: "http://bare.test/", to: "cart_app:80",
         response: {Set-Cookie: {matches: "^_[0-9a-f]{5}=[0-9a-f]+; Path=/$"}}}
      - {url: "http://half.test/", to: "cart_app:80", response: {Set-Cookie: null}}
      - {url: "http://own.test/", to: "cart_app:80",
         seen: {Host: {matches: '^[0-9.]+:80$'}, X-Forwarded-Host: own.test}}

  - name: paths that are rewritten
    confirmed: "3.7.1"
    basis: source
    services:
      maze_app:
        labels:
          traefik.enable: "true"
          traefik.http.middlewares.strip.stripprefixregex.regex: /api/v[0-9]+/,/[a-z]{2}-x
          traefik.http.middlewares.swap.replacepathregex.regex: ^/old/(.*)
          traefik.http.middlewares.swap.replacepathregex.replacement: /new/$1
          traefik.http.middlewares.query.replacepathregex.regex: ^/find/(.*)
          traefik.http.middlewares.query.replacepathregex.replacement: /search?q=${1}
          traefik.http.middlewares.space.replacepathregex.regex: ^/a%20b/(.*)
          traefik.http.middlewares.space.replacepathregex.replacement: /c/$1
          traefik.http.middlewares.empty.replacepathregex.regex: ^/app(.*)
          traefik.http.middlewares.empty.replacepathregex.replacement: $1
          traefik.http.middlewares.fixed.replacepath.path: /index.html
          traefik.http.middlewares.cut.stripprefix.prefixes: /a/,/é,/api
          traefik.http.middlewares.add.addprefix.prefix: /in/
          traefik.http.routers.strip.rule: Host(`strip.test`)
          traefik.http.routers.strip.middlewares: strip
          traefik.http.routers.swap.rule: Host(`swap.test`)
          traefik.http.routers.swap.middlewares: swap,query,space,empty
          traefik.http.routers.fixed.rule: Host(`fixed.test`)
          traefik.http.routers.fixed.middlewares: fixed
          traefik.http.routers.cut.rule: Host(`cut.test`)
          traefik.http.routers.cut.middlewares: cut
          traefik.http.routers.add.rule: Host(`add.test`)
          traefik.http.routers.add.middlewares: add
          traefik.http.services.maze.loadbalancer.server.port: "80"
    requests:
      - {url: "http://strip.test/api/v12/a?b", to: &maze "maze_app:80", path: "/a?b",
         seen: {X-Forwarded-Prefix: /api/v12/}}
      - {url: "http://strip.test/de-x", to: *maze, path: /}
      - {url: "http://strip.test/x/api/v1/a", to: *maze, path: /x/api/v1/a, seen: {X-Forwarded-Prefix: null}}
      - {url: "http://strip.test/api/v1/a%2Fb%20c", to: *maze, path: /a%2Fb%20c}
      - {url: "http://swap.test/old/a%20b?c=d", to: *maze, path: "/new/a%20b?c=d", seen: {X-Replaced-Path: /old/a%20b}}
      - {url: "http://swap.test/old/a%2Fb", to: *maze, path: /new/a%2Fb}
      - {url: "http://swap.test/find/owl", to: *maze, path: "/search%3Fq=owl"}
      - {url: "http://swap.test/a%20b/x", to: *maze, path: /c/x}
      - {url: "http://swap.test/app", to: *maze, path: /}
      - {url: "http://swap.test/other", to: *maze, path: /other, seen: {X-Replaced-Path: null}}
      - {url: "http://fixed.test/a/b?c", to: *maze, path: "/index.html?c", seen: {X-Replaced-Path: /a/b}}
      - {url: "http://cut.test/a/b", to: *maze, path: /b, seen: {X-Forwarded-Prefix: /a/}}
      - {url: "http://cut.test/%C3%A9/b", to: *maze, path: /b}
      - {url: "http://cut.test/apiary", to: *maze, path: /ary}
      - {url: "http://add.test/b", to: *maze, path: /in//b}

  - name: redirections that are not permanent, to a port, and without a service
    confirmed: "3.7.1"
    basis: source
    services:
      fork_app:
        labels:
          traefik.enable: "true"
          traefik.http.middlewares.port.redirectscheme.scheme: https
          traefik.http.middlewares.port.redirectscheme.port: "8443"
          traefik.http.middlewares.usual.redirectscheme.scheme: https
          traefik.http.middlewares.usual.redirectscheme.port: "443"
          traefik.http.middlewares.usual.redirectscheme.permanent: "true"
          traefik.http.middlewares.moved.redirectregex.regex: ^http://moved\.test/(.*)
          traefik.http.middlewares.moved.redirectregex.replacement: https://new.test/$1
          traefik.http.middlewares.dav.redirectregex.regex: /\.well-known/(card|cal)dav
          traefik.http.middlewares.dav.redirectregex.replacement: /remote.php/dav/
          traefik.http.middlewares.near.redirectregex.regex: ^http://near\.test/$
          traefik.http.middlewares.near.redirectregex.replacement: /admin/
          traefik.http.routers.port.rule: Host(`port.test`)
          traefik.http.routers.port.middlewares: port
          traefik.http.routers.moved.rule: Host(`moved.test`) || Host(`near.test`) || Host(`dav.test`)
          traefik.http.routers.moved.middlewares: moved,dav,near
          traefik.http.routers.rest.rule: HostRegexp(`.+`)
          traefik.http.routers.rest.priority: "1"
          traefik.http.routers.rest.entrypoints: web
          traefik.http.routers.rest.middlewares: usual
          traefik.http.routers.rest.service: noop@internal
          traefik.http.routers.void.rule: Host(`void.test`)
          traefik.http.routers.void.service: noop@internal
          traefik.http.services.fork.loadbalancer.server.port: "80"
    requests:
      - {url: "http://port.test/a?b", status: 302, location: "https://port.test:8443/a?b", body: Found}
      - {url: "http://port.test/", method: POST, status: 307, location: "https://port.test:8443/"}
      - {url: "http://port.test/", method: HEAD, status: 307, location: "https://port.test:8443/"}
      - {url: "http://any.test/a%20b/%C3%A9?c=%2F", headers: {Host: "any.test:8080"}, status: 301,
         location: "https://any.test/a%20b/%C3%A9?c=%2F"}
      - {url: "http://any.test/", method: HEAD, status: 308, location: "https://any.test/"}
      - {url: "http://any.test/", headers: {X-Forwarded-Proto: https}, status: 301, location: "https://any.test/"}
      - {url: "http://any.test/a//b/../c", status: 301, location: "https://any.test/a/c"}
      - {url: "http://moved.test/a?b=c", status: 302, location: "https://new.test/a?b=c"}
      - {url: "http://dav.test/.well-known/caldav", status: 302, location: "http://dav.test/remote.php/dav/"}
      - {url: "http://near.test/", status: 302, location: /admin/}
      - {url: "http://near.test/admin/", to: "fork_app:80"}
      - {url: "http://void.test/", status: 418, body: ""}

  - name: trusted clients and their forwarding headers
    confirmed: "3.7.1"
    basis: source
    static:
      entrypoints: {web: {port: 80, trusted_ips: [198.51.100.0/24]}}
    services:
      gate_app:
        labels:
          traefik.enable: "true"
          traefik.http.middlewares.up.redirectscheme.scheme: https
          traefik.http.middlewares.deep.ipallowlist.sourcerange: 203.0.113.0/24
          traefik.http.middlewares.deep.ipallowlist.ipstrategy.depth: "1"
          traefik.http.middlewares.skip.ipallowlist.sourcerange: 203.0.113.0/24
          traefik.http.middlewares.skip.ipallowlist.ipstrategy.excludedips: 10.0.0.0/8
          traefik.http.middlewares.skip.ipallowlist.rejectstatuscode: "404"
          traefik.http.routers.gate.rule: Host(`gate.test`)
          traefik.http.routers.up.rule: Host(`up.test`)
          traefik.http.routers.up.middlewares: up
          traefik.http.routers.deep.rule: Host(`deep.test`)
          traefik.http.routers.deep.middlewares: deep
          traefik.http.routers.skip.rule: Host(`skip.test`)
          traefik.http.routers.skip.middlewares: skip
          traefik.http.services.gate.loadbalancer.server.port: "80"
    requests:
      - url: "http://gate.test/"
        from: 198.51.100.7
        headers: &said {X-Forwarded-For: 203.0.113.5, X-Forwarded-Proto: https, X-Forwarded-Host: far.test,
                        X-Real-Ip: 203.0.113.6, X-Forwarded-Prefix: /p, X-Forwarded-Ssl: "on"}
        to: "gate_app:80"
        seen: {X-Forwarded-For: "203.0.113.5, 198.51.100.7", X-Forwarded-Proto: https, X-Forwarded-Port: "443",
               X-Forwarded-Host: far.test, X-Real-Ip: 203.0.113.6, X-Forwarded-Prefix: /p}
      - {url: "http://gate.test/", from: 192.0.2.10, headers: *said, to: "gate_app:80",
         seen: {X-Forwarded-For: 192.0.2.10, X-Forwarded-Proto: http, X-Forwarded-Port: "80", X-Forwarded-Ssl: "on",
                X-Forwarded-Host: gate.test, X-Real-Ip: 192.0.2.10, X-Forwarded-Prefix: null}}
      - {url: "http://gate.test/", from: 198.51.100.7, headers: {X-Forwarded-For: 203.0.113.5, Host: "gate.test:81"},
         to: "gate_app:80", seen: {X-Real-Ip: 198.51.100.7, X-Forwarded-Port: "81", X-Forwarded-Host: "gate.test:81"}}
      - {url: "http://up.test/", from: 198.51.100.7, headers: *said, to: "gate_app:80"}
      - {url: "http://up.test/", from: 192.0.2.10, headers: *said, status: 302, location: "https://up.test/"}
      - {url: "http://deep.test/", from: 198.51.100.7, headers: *said, to: "gate_app:80"}
      - {url: "http://deep.test/", from: 192.0.2.10, headers: *said, status: 403, body: Forbidden}
      - {url: "http://skip.test/", from: 198.51.100.7, headers: {X-Forwarded-For: "203.0.113.5, 10.0.0.1"},
         to: "gate_app:80"}
      - {url: "http://skip.test/", from: 198.51.100.7, headers: {X-Forwarded-For: "203.0.113.5, 192.0.2.5"},
         status: 404}

  - name: constraints, and labels of version 1
    confirmed: "3.7.1"
    basis: source
    static: {constraints: "Label(`traefik.constraint-label`, `public`) && !Label(`stage`, `draft`)"}
    services:
      fence_in:
        labels:
          traefik.enable: "true"
          traefik.constraint-label: public
          traefik.port: "81"
          traefik.frontend.rule: Host:old.test
          traefik.backend.loadbalancer.stickiness: "true"
          traefik.tags: public
          traefik.redirectorservice.frontend.entryPoints: http
          traefik.http.routers.in.rule: Host(`in.test`)
          traefik.http.services.in.loadbalancer.server.port: "80"
      fence_out:
        labels:
          traefik.enable: "true"
          traefik.constraint-label: public
          stage: draft
          traefik.http.routers.out.rule: Host(`out.test`)
          traefik.http.services.out.loadbalancer.server.port: "80"
    requests:
      - {url: "http://in.test/", to: "fence_in:80"}
      - {url: "http://old.test/", status: 404}
      - {url: "http://out.test/", status: 404}

  - name: negation, parentheses, exact paths, expressions and priorities
    confirmed: "3.7.1"
    basis: source
    services:
      sieve_app:
        labels:
          traefik.enable: "true"
          traefik.http.routers.a.rule: (Host(`a.test`) || Host(`b.test`)) && !(PathPrefix(`/admin`) || Path(`/metrics`))
          traefik.http.routers.a.service: one
          traefik.http.routers.b.rule: Host(`c.test`) || Host(`d.test`) && Path(`/only`)
          traefik.http.routers.b.service: one
          traefik.http.routers.c.rule: Host(`e.test`) && PathRegexp(`\.(png|css)$`)
          traefik.http.routers.c.service: two
          traefik.http.routers.c.priority: "5"
          traefik.http.routers.d.rule: Host(`e.test`)
          traefik.http.routers.d.service: one
          traefik.http.routers.d.priority: "-1"
          traefik.http.routers.e.rule: host(`F.test`) && pathprefix(`/café`)
          traefik.http.routers.e.service: one
          traefik.http.routers.f.rule: Host(`g.test`) && (QueryRegexp(`id`, `^\d+$`) || Query(`flag`))
          traefik.http.routers.f.service: one
          traefik.http.routers.g.rule: HostRegexp(`h\.test`)
          traefik.http.routers.g.service: two
          traefik.http.routers.j.rule: Host(`*.wild.test`)
          traefik.http.routers.j.service: one
          traefik.http.services.one.loadbalancer.server.port: "81"
          traefik.http.services.two.loadbalancer.server.port: "82"
    requests:
      - {url: "http://b.test/metrics/", to: &one "sieve_app:81"}
      - {url: "http://b.test/metrics?a", status: 404}
      - {url: "http://a.test/%61dmin", status: 404}
      - {url: "http://c.test/x", to: *one}
      - {url: "http://d.test/x", status: 404}
      - {url: "http://e.test/a.css?v=1", to: &two "sieve_app:82"}
      - {url: "http://e.test/a.js", to: *one}
      - {url: "http://f.test/caf%C3%A9/x", to: *one, path: /caf%C3%A9/x}
      - {url: "http://g.test/?id=x&id=12", to: *one}
      - {url: "http://g.test/?flag", to: *one}
      - {url: "http://g.test/?flag=1", status: 404}
      - {url: "http://oh.test.example/", headers: {Host: OH.test.example}, to: *two}
      - {url: "http://b.wild.test/", to: *one}

  - name: one name in two services
    confirmed: "3.7.1"
    basis: source
    services:
      twin_a:
        labels:
          traefik.enable: "true"
          traefik.http.routers.web.rule: Host(`a.twin.test`)
          traefik.http.routers.web.service: a
          traefik.http.routers.a.rule: Host(`a2.twin.test`)
          traefik.http.routers.a.middlewares: same
          traefik.http.routers.far.rule: Host(`far.twin.test`)
          traefik.http.routers.far.service: b@swarm
          traefik.http.middlewares.same.headers.customresponseheaders.X-Same: "1"
          traefik.http.services.a.loadbalancer.server.port: "80"
      twin_b:
        labels:
          traefik.enable: "true"
          traefik.http.routers.web.rule: Host(`b.twin.test`)
          traefik.http.routers.web.service: b
          traefik.http.routers.b.rule: Host(`b2.twin.test`)
          traefik.http.routers.b.middlewares: same
          traefik.http.middlewares.same.headers.customresponseheaders.X-Same: "1"
          traefik.http.services.b.loadbalancer.server.port: "80"
    shoal: the older of two different routers stays
    requests:
      - {url: "http://a.twin.test/", status: 404, shoal: {status: 200, to: "twin_a:80"}}
      - {url: "http://b.twin.test/", status: 404}
      - {url: "http://a2.twin.test/", to: "twin_a:80", response: {X-Same: "1"}}
      - {url: "http://b2.twin.test/", to: "twin_b:80", response: {X-Same: "1"}}
      - {url: "http://far.twin.test/", to: "twin_b:80"}

  - name: weighted services, a transport and TLS options from a file
    confirmed: "3.7.1"
    basis: source
    static:
      file:
        http:
          routers:
            mix: {rule: Host(`mix.test`), service: mix}
            stay: {rule: Host(`stay.test`), service: stay}
          services:
            mix: {weighted: {services: [{name: old@swarm, weight: 3}, {name: new@swarm}, {name: far, weight: 0}]}}
            stay: {weighted: {services: [{name: old@swarm}, {name: new@swarm}], sticky: {cookie: {name: side}}}}
            far: {loadBalancer: {servers: [{url: "https://scale_safe:8443"}], serversTransport: blind}}
          serversTransports:
            blind: {insecureSkipVerify: true}
        tls:
          options:
            modern: {minVersion: VersionTLS13}
            usual: {minVersion: VersionTLS12, sniStrict: false, alpnProtocols: [h2, http/1.1]}
    services:
      scale_app:
        labels:
          traefik.enable: "true"
          traefik.http.routers.modern.rule: Host(`modern.test`)
          traefik.http.routers.modern.tls.options: modern@file
          traefik.http.routers.modern.service: old
          traefik.http.routers.usual.rule: Host(`usual.test`)
          traefik.http.routers.usual.tls.options: usual@file
          traefik.http.routers.usual.service: far@file
          traefik.http.routers.lost.rule: Host(`lost.test`)
          traefik.http.routers.lost.tls.options: lost@file
          traefik.http.routers.lost.service: old
          traefik.http.services.old.loadbalancer.server.port: "81"
          traefik.http.services.new.loadbalancer.server.port: "82"
      scale_safe:
        speaks: https
        labels:
          traefik.enable: "true"
          traefik.http.routers.blind.rule: Host(`blind.test`)
          traefik.http.routers.blind.service: blind
          traefik.http.services.blind.loadbalancer.server.port: "8443"
          traefik.http.services.blind.loadbalancer.server.scheme: https
          traefik.http.services.blind.loadbalancer.serverstransport: blind@file
          traefik.http.routers.strict.rule: Host(`strict.test`)
          traefik.http.routers.strict.service: strict
          traefik.http.services.strict.loadbalancer.server.port: "8443"
          traefik.http.services.strict.loadbalancer.server.scheme: https
    requests:
      - {url: "http://mix.test/", repeat: 20, shares: {"scale_app:81": 15, "scale_app:82": 5}}
      - {url: "https://modern.test/", to: "scale_app:81"}
      - {url: "https://usual.test/", to: "scale_safe:8443"}
      - {url: "http://blind.test/", to: "scale_safe:8443"}
      - {url: "http://strict.test/", status: 500}

  - name: lists of names, unknown resolvers and entry points
    confirmed: "3.7.1"
    basis: source
    services:
      deed_app:
        labels:
          traefik.enable: "true"
          traefik.http.routers.list.rule: Host(`a.deed.test`) || Host(`d.deed.test`)
          traefik.http.routers.list.tls.certresolver: auto
          traefik.http.routers.list.tls.domains[0].main: a.deed.test
          traefik.http.routers.list.tls.domains[0].sans: b.deed.test, c.deed.test
          traefik.http.routers.list.tls.domains[1].main: e.deed.test
          traefik.http.routers.odd.rule: Host(`odd.test`)
          traefik.http.routers.odd.tls.certresolver: nobody
          traefik.http.routers.some.rule: Host(`some.test`)
          traefik.http.routers.some.entrypoints: web, nowhere
          traefik.http.routers.none.rule: Host(`none.test`)
          traefik.http.routers.none.entrypoints: https
          traefik.http.routers.off.rule: Host(`off.test`)
          traefik.http.routers.off.entrypoints: websecure
          traefik.http.routers.off.tls: "false"
          traefik.http.routers.low.rule: Host(`low.test`)
          traefik.http.routers.low.entrypoints: web
          traefik.http.routers.low.tls: "true"
          traefik.http.routers.broken.rule: Host(`some.test`) && PathPrefix(`/x`)
          traefik.http.routers.broken.entrypoints: nowhere
          traefik.http.services.deed.loadbalancer.server.port: "80"
    requests:
      - {url: "https://a.deed.test/", to: &deed "deed_app:80", certificate: [a.deed.test, b.deed.test, c.deed.test]}
      - {url: "https://e.deed.test/", status: 404, certificate: [e.deed.test]}
      - {url: "https://d.deed.test/", to: *deed, certificate: default}
      - {url: "https://odd.test/", to: *deed, certificate: default}
      - {url: "http://some.test/x", to: *deed}
      - {url: "http://none.test/", status: 404}
      - {url: "https://off.test/", status: 404}
      - {url: "http://off.test:443/", to: *deed}
      - {url: "https://low.test:80/", to: *deed}
      - {url: "https://odd.test/", headers: {Host: a.deed.test}, to: *deed}

  - name: options of basic and forwarded authentication
    confirmed: "3.7.1"
    basis: source
    static:
      entrypoints: {web: {port: 80, trusted_ips: [198.51.100.0/24]}}
    services:
      vault_porter:
        answers:
          - {if_header: {X-Key: good}, status: 200, headers: {X-Auth-User: ines, X-Auth-Role: cook, Set-Cookie: a=1}}
          - {if_header: {X-Key: away}, status: 302, headers: {Location: /login}}
          - {status: 401, body: no entry, headers: {WWW-Authenticate: Bearer, Set-Cookie: b=2}}
      vault_app:
        labels:
          traefik.enable: "true"
          traefik.http.middlewares.door.basicauth.users: "ruth:{SHA}y9d312Fly0QUIX09fVAQgBZRSeQ="
          traefik.http.middlewares.door.basicauth.realm: The Vault
          traefik.http.middlewares.door.basicauth.removeheader: "true"
          traefik.http.middlewares.door.basicauth.headerfield: X-User
          traefik.http.middlewares.ask.forwardauth.address: http://vault_porter:4000/check?site=1
          traefik.http.middlewares.ask.forwardauth.trustforwardheader: "true"
          traefik.http.middlewares.ask.forwardauth.authresponseheadersregex: ^X-Auth-
          traefik.http.middlewares.few.forwardauth.address: http://vault_porter:4000
          traefik.http.middlewares.few.forwardauth.authrequestheaders: X-Key
          traefik.http.middlewares.more.forwardauth.address: http://vault_porter:4000
          traefik.http.middlewares.more.forwardauth.addauthcookiestoresponse: a
          traefik.http.middlewares.more.forwardauth.preserverequestmethod: "true"
          traefik.http.middlewares.more.forwardauth.preservelocationheader: "true"
          traefik.http.middlewares.more.forwardauth.headerfield: X-Auth-User
          traefik.http.middlewares.deaf.forwardauth.address: http://vault_porter:1
          traefik.http.routers.door.rule: Host(`door.test`)
          traefik.http.routers.door.middlewares: door
          traefik.http.routers.ask.rule: Host(`ask.test`)
          traefik.http.routers.ask.middlewares: ask
          traefik.http.routers.few.rule: Host(`few.test`)
          traefik.http.routers.few.middlewares: few
          traefik.http.routers.more.rule: Host(`more.test`)
          traefik.http.routers.more.middlewares: more
          traefik.http.routers.deaf.rule: Host(`deaf.test`)
          traefik.http.routers.deaf.middlewares: deaf
          traefik.http.services.vault.loadbalancer.server.port: "80"
    requests:
      - {url: "http://door.test/", status: 401, body: "401 Unauthorized\n",
         response: {WWW-Authenticate: Basic realm="The Vault", Content-Type: text/plain}}
      - {url: "http://door.test/", login: "ruth:lime", headers: {X-User: otto}, to: &vault "vault_app:80",
         seen: {Authorization: null, X-User: ruth}}
      - {url: "http://ask.test/a", status: 401, body: no entry, response: {WWW-Authenticate: Bearer, Set-Cookie: b=2},
         also_asked: {to: "vault_porter:4000", path: "/check?site=1", seen: {Host: "vault_porter:4000"}}}
      - url: "http://ask.test/a"
        from: 198.51.100.7
        headers: {X-Key: good, X-Auth-Level: "9", X-Forwarded-For: 203.0.113.5, X-Forwarded-Host: far.test}
        also_asked: {to: "vault_porter:4000", seen: {X-Forwarded-For: "203.0.113.5, 198.51.100.7", X-Forwarded-Uri: /a,
                                                     X-Forwarded-Host: far.test, X-Forwarded-Proto: http}}
        to: *vault
        seen: {X-Auth-User: ines, X-Auth-Role: cook, X-Auth-Level: null}
        response: {Set-Cookie: null}
      - url: "http://few.test/a"
        from: 198.51.100.7
        headers: {X-Key: good, Cookie: c=3, X-Forwarded-For: 203.0.113.5, X-Forwarded-Host: far.test}
        also_asked: {to: "vault_porter:4000", path: /,
                     seen: {Cookie: null, X-Forwarded-For: 198.51.100.7, X-Forwarded-Host: few.test}}
        to: *vault
        seen: {Cookie: c=3, X-Auth-User: null}
      - {url: "http://few.test/", headers: {X-Key: away}, status: 302, location: "http://vault_porter:4000/login",
         also_asked: {to: "vault_porter:4000"}}
      - {url: "http://more.test/", headers: {X-Key: away}, status: 302, location: /login,
         also_asked: {to: "vault_porter:4000"}}
      - {url: "http://more.test/", method: PUT, body_bytes: 9, headers: {X-Key: good}, to: *vault,
         response: {Set-Cookie: a=1}, also_asked: {to: "vault_porter:4000", method: PUT}}
      - {url: "http://deaf.test/", status: 500}

  - name: limits, retries, error pages and compression
    confirmed: "3.7.1"
    basis: source
    services:
      dam_app:
        answers:
          - {path: /busy, status: 503, headers: {X-Own: "1"}}
          - {path: /gone, status: 404}
          - {path: /404.html, status: 200, body: not here, headers: {X-Page: "1"}}
          - {path: /429.html, status: 200, body: slow down}
          - {path: /long, status: 200, headers: {Content-Type: text/html}, body_bytes: 4000}
          - {path: /data, status: 200, headers: {Content-Type: text/csv}, body_bytes: 4000}
          - {path: /untyped, status: 200, body: <html>}
        labels:
          traefik.enable: "true"
          traefik.http.middlewares.slow.ratelimit.average: "1"
          traefik.http.middlewares.slow.ratelimit.period: 1m
          traefik.http.middlewares.slow.ratelimit.burst: "2"
          traefik.http.middlewares.keyed.ratelimit.average: "1"
          traefik.http.middlewares.keyed.ratelimit.period: 1m
          traefik.http.middlewares.keyed.ratelimit.sourcecriterion.requestheadername: X-Key
          traefik.http.middlewares.again.retry.attempts: "3"
          traefik.http.middlewares.sorry.errors.status: 404,429
          traefik.http.middlewares.sorry.errors.service: pages
          traefik.http.middlewares.sorry.errors.query: /{status}.html
          traefik.http.middlewares.small.compress.excludedcontenttypes: text/csv
          traefik.http.middlewares.only.compress.includedcontenttypes: text/csv
          traefik.http.middlewares.only.compress.encodings: gzip
          traefik.http.routers.slow.rule: Host(`slow.test`)
          traefik.http.routers.slow.middlewares: sorry,slow
          traefik.http.routers.slow.service: dam
          traefik.http.routers.keyed.rule: Host(`keyed.test`)
          traefik.http.routers.keyed.middlewares: keyed
          traefik.http.routers.keyed.service: dam
          traefik.http.routers.dam.rule: Host(`dam.test`)
          traefik.http.routers.dam.middlewares: again,sorry,small
          traefik.http.routers.dam.service: dam
          traefik.http.routers.only.rule: Host(`only.test`)
          traefik.http.routers.only.middlewares: only
          traefik.http.routers.only.service: dam
          traefik.http.routers.deaf.rule: Host(`deaf.test`)
          traefik.http.routers.deaf.service: deaf
          traefik.http.services.dam.loadbalancer.server.port: "80"
          traefik.http.services.pages.loadbalancer.server.port: "81"
          traefik.http.services.deaf.loadbalancer.server.url: http://dam_app:1
    requests:
      - {url: "http://slow.test/", from: 192.0.2.10, repeat: 2, to: &dam "dam_app:80"}
      - {url: "http://slow.test/", from: 192.0.2.10, status: 429, body: slow down, also_asked: {to: "dam_app:81"}}
      - {url: "http://slow.test/", from: 192.0.2.9, to: *dam}
      - {url: "http://keyed.test/", headers: {X-Key: a}, to: *dam}
      - {url: "http://keyed.test/", headers: {X-Key: b}, to: *dam}
      - {url: "http://keyed.test/", headers: {X-Key: a}, status: 429, body: Too Many Requests,
         response: {Retry-After: "60"}}
      - {url: "http://dam.test/busy", to: *dam, status: 503}
      - {url: "http://dam.test/gone", method: POST, to: *dam, status: 404, body: not here, response: {X-Page: "1"},
         also_asked: {to: "dam_app:81", method: GET, seen: {Host: dam.test}}}
      - {url: "http://dam.test/long", headers: &gzip {Accept-Encoding: gzip}, to: *dam,
         response: {Content-Encoding: gzip, Vary: Accept-Encoding}}
      - {url: "http://dam.test/data", headers: *gzip, to: *dam, response: {Content-Encoding: null}}
      - {url: "http://dam.test/untyped", to: *dam, response: {Content-Type: null}}
      - {url: "http://only.test/data", headers: {Accept-Encoding: gzip}, to: *dam, response: {Content-Encoding: gzip}}
      - {url: "http://only.test/long", headers: *gzip, to: *dam, response: {Content-Encoding: null}}
      - {url: "http://deaf.test/", status: 502, body: Bad Gateway}

  - name: what passes unchanged, and what concerns one connection
    shoal: asks for no coding, believes no Forwarded, keeps a query, and passes on the challenges of others
    confirmed: "3.7.1"
    basis: source
    services:
      pipe_app:
        answers: [{path: /hop, status: 200, headers: {Keep-Alive: timeout=5, Connection: X-Hop, X-Hop: "1"}}]
        labels:
          traefik.enable: "true"
          traefik.http.routers.pipe.rule: Host(`pipe.test`)
          traefik.http.services.pipe.loadbalancer.server.port: "80"
    requests:
      - url: "http://pipe.test/hop"
        headers: {Connection: "X-Mine, X-Real-Ip", X-Mine: "1", Keep-Alive: timeout=5, Proxy-Authorization: Basic eA==,
                  TE: gzip, Upgrade: other, X_Under: "1", Forwarded: for=203.0.113.5}
        to: &pipe "pipe_app:80"
        seen: {Connection: null, X-Mine: null, Keep-Alive: null, Proxy-Authorization: null, TE: null, Upgrade: null,
               X_Under: "1", X-Real-Ip: 192.0.2.1, User-Agent: null, X-Forwarded-Server: {matches: .}}
        response: {X-Hop: null, Keep-Alive: null, Date: {contains: GMT}}
      - {url: "http://pipe.test/", to: *pipe, seen: {Accept-Encoding: gzip}, shoal: {seen: {Accept-Encoding: null}}}
      - {url: "http://pipe.test/", headers: {Forwarded: for=203.0.113.5}, to: *pipe, seen: {Forwarded: for=203.0.113.5},
         shoal: {seen: {Forwarded: null}}}
      - {url: "http://pipe.test/", method: HEAD, to: *pipe, response: {Content-Length: {matches: "^[1-9]"}}}
      - {url: "http://pipe.test/", method: PUT, body_bytes: 5000, headers: {Expect: 100-continue}, to: *pipe}
      - {url: "http://pipe.test/", method: POST, to: *pipe, seen: {Content-Length: "0"}}
      - {url: "http://pipe.test/a%2Fb%20c%25d%3Fe%23f", to: *pipe, path: /a%2Fb%20c%25d%3Fe%23f}
      - {url: "http://pipe.test/a%2fb/%c3%a9/%7Ex%41", to: *pipe, path: /a%2Fb/%C3%A9/~xA}
      - {url: "http://pipe.test/a;b=1/c+d,e:f@g", to: *pipe, path: "/a;b=1/c+d,e:f@g"}
      - {url: "http://pipe.test/a|b/{d}", to: *pipe, path: "/a%7Cb/%7Bd%7D"}
      - {url: "http://pipe.test/a/[c]", to: *pipe, path: "/a/[c]"}
      - {url: "http://pipe.test/a/%2e%2e/b/./c/.", to: *pipe, path: /b/c}
      - {url: "http://pipe.test/a?b=%2f&c=d+e&f=[1]|{2}&g=%zz", to: *pipe, path: "/a?b=%2f&c=d+e&f=[1]|{2}&g=%zz"}
      - {url: "http://pipe.test/a?b=1;c=2", to: *pipe, path: "/a?b=1&c=2", shoal: {path: "/a?b=1;c=2"}}
      - {url: "http://pipe.test/a%zz", status: 400}
      - {url: "http://pipe.test/.well-known/acme-challenge/x", status: 404, shoal: {status: 200, to: *pipe}}
      - {url: "http://other.test/", status: 404, body: "404 page not found\n"}

  - name: TCP by the client's address, with TLS ended, and beside HTTP
    confirmed: "3.7.1"
    basis: source
    static:
      entrypoints: {web: {port: 80}, websecure: {port: 443}, queue: {port: 5700}}
    services:
      wire_queue:
        speaks: tcp
        labels:
          traefik.enable: "true"
          traefik.tcp.routers.near.rule: ClientIP(`198.51.100.0/24`)
          traefik.tcp.routers.near.entrypoints: queue
          traefik.tcp.routers.near.service: near
          traefik.tcp.routers.rest.rule: HostSNI(`*`)
          traefik.tcp.routers.rest.entrypoints: queue
          traefik.tcp.routers.rest.service: rest
          traefik.tcp.routers.rest.middlewares: known
          traefik.tcp.middlewares.known.ipallowlist.sourcerange: 192.0.2.9
          traefik.tcp.services.near.loadbalancer.server.port: "5601"
          traefik.tcp.services.rest.loadbalancer.server.port: "5602"
      wire_web:
        labels:
          traefik.enable: "true"
          traefik.tcp.routers.ended.rule: HostSNI(`ended.test`) || HostSNIRegexp(`^.+\.ended\.test$`)
          traefik.tcp.routers.ended.entrypoints: websecure
          traefik.tcp.routers.ended.tls.certresolver: auto
          traefik.tcp.services.ended.loadbalancer.server.port: "81"
          traefik.http.routers.web.rule: Host(`web.test`)
          traefik.http.routers.web.tls: "true"
          traefik.http.routers.web.entrypoints: websecure
          traefik.http.services.web.loadbalancer.server.port: "80"
    requests:
      - {url: "tcp://wire.test:5700", from: 198.51.100.7, to: "wire_queue:5601"}
      - {url: "tcp://wire.test:5700", from: 192.0.2.9, to: "wire_queue:5602"}
      - {url: "https://ended.test/", to: "wire_web:81", certificate: [ended.test], seen: {X-Forwarded-For: null}}
      - {url: "https://a.ended.test/", to: "wire_web:81", certificate: default}
      - {url: "https://web.test/", to: "wire_web:80", seen: {X-Forwarded-Proto: https}}

  - name: empty values, spaces, line breaks and capitals
    confirmed: "3.7.1"
    basis: source
    services:
      Odd_App:
        labels:
          traefik.enable: "True"
          traefik.docker.network: nowhere
          traefik.http.middlewares.Stamp.headers.customResponseHeaders.X-Stamp: wax
          traefik.http.middlewares.both.chain.middlewares: Stamp, cut
          traefik.http.middlewares.cut.stripprefix.prefixes: /a, /b
          traefik.http.middlewares.cut.stripprefix.forceslash: "false"
          traefik.http.routers.a.rule: "Host(`a.test`) ||\n  Host(`b.test`)\n"
          traefik.http.routers.a.entrypoints: " web , websecure"
          traefik.http.routers.a.middlewares: both
          traefik.http.routers.c.rule: Host(`c.test`)
          traefik.http.routers.c.tls.certresolver: ""
          traefik.http.routers.d.rule: Host(`d.test`)
          traefik.http.routers.d.middlewares: stamp
          traefik.http.routers.e.rule: Host(`e.test:8080`) || Host(`192.0.2.11`)
          traefik.http.routers.F_f.rule: Host( `f.test` )&&PathPrefix( `/` )
          traefik.http.routers.f_F.middlewares: Stamp
          traefik.http.routers.g.rule: Host('g.test')
          traefik.http.routers.h.rule: Host(`h.test`)
          traefik.http.routers.h.tls: ""
          traefik.http.services.odd.loadbalancer.server.port: "80"
    requests:
      - {url: "http://b.test/b/x", to: &odd "Odd_App:80", path: /x, response: {X-Stamp: wax}}
      - {url: "https://c.test/", to: *odd, certificate: default}
      - {url: "http://d.test/", status: 404}
      - {url: "http://e.test/", headers: {Host: "e.test:8080"}, status: 404}
      - {url: "http://192.0.2.11/", to: *odd}
      - {url: "http://f.test/", to: *odd, response: {X-Stamp: wax}}
      - {url: "http://g.test/", status: 404}
      - {url: "http://h.test/", status: 404}
      - {url: "https://h.test/", to: *odd}

  - name: lists that are empty or end in a comma
    confirmed: "3.7.1"
    basis: source
    services:
      blank_a:
        labels:
          traefik.enable: "true"
          traefik.http.routers.a.rule: Host(`a.test`)
          traefik.http.routers.a.middlewares: ""
          traefik.http.services.a.loadbalancer.server.port: "80"
      blank_b:
        labels:
          traefik.enable: "true"
          traefik.http.routers.b.rule: Host(`b.test`)
          traefik.http.routers.b.entrypoints: web,
          traefik.http.routers.b.service: ""
          traefik.http.services.b.loadbalancer.server.port: "80"
          traefik.http.services.b.loadbalancer.server.scheme: ""
    requests:
      - {url: "http://a.test/", to: "blank_a:80"}
      - {url: "http://b.test/", to: "blank_b:80"}

  - name: more rules of version 2
    shoal: reads a rule that is valid in both versions as version 3
    confirmed: "3.7.1"
    basis: source
    static: {rule_syntax: v2}
    services:
      past_app:
        labels:
          traefik.enable: "true"
          traefik.http.middlewares.up.redirectscheme.scheme: https
          traefik.http.routers.all.rule: hostregexp(`{host:.+}`)
          traefik.http.routers.all.priority: "1"
          traefik.http.routers.all.middlewares: up
          traefik.http.routers.a.rule: Host(`a.test`) && PathPrefix(`/x`, `/y/{id:[0-9]+}`)
          traefik.http.routers.b.rule: Host(`b.test`) && Headers(`X-A`, `1`) && Method(`GET`, `PUT`) && Query(`v=1`)
          traefik.http.routers.c.rule: HostRegexp(`c.test`, `{sub:[a-z]+}.c.test`)
          traefik.http.routers.d.rule: HostRegexp(`d.test`) && !Path(`/no`)
          traefik.http.routers.e.rule: HostHeader(`e.test`) && HeadersRegexp(`X-A`, `^[0-9]$`)
          traefik.http.services.past.loadbalancer.server.port: "80"
    requests:
      - {url: "http://a.test/y/12/z", to: &past "past_app:80"}
      - {url: "http://a.test/y/z", status: 302, location: "https://a.test/y/z"}
      - {url: "http://b.test/?v=1", method: PUT, headers: {X-A: "1"}, to: *past}
      - {url: "http://c.test/", to: *past}
      - {url: "http://x.c.test/", to: *past}
      - {url: "http://d.test/", to: *past}
      - {url: "http://odd.test/", status: 302, location: "https://odd.test/",
         shoal: {status: 200, location: null, to: *past}}
      - {url: "http://e.test/", headers: {X-A: "1"}, to: *past}

  - name: an entry point's redirection to another port, and routers with TLS of their own
    confirmed: "3.7.1"
    basis: source
    static:
      entrypoints: {web: {port: 80, redirect_to: high}, high: {port: 8443, certresolver: auto}, side: {port: 8080}}
    services:
      tide_app:
        speaks: websocket
        labels:
          traefik.enable: "true"
          traefik.http.middlewares.small.compress: "true"
          traefik.http.middlewares.safe.headers.framedeny: "true"
          traefik.http.routers.a.rule: Host(`a.test`)
          traefik.http.routers.a.middlewares: small,safe
          traefik.http.routers.b.rule: Host(`b.test`)
          traefik.http.routers.b.tls: "true"
          traefik.http.routers.b.entrypoints: high
          traefik.http.routers.c.rule: Host(`c.test`)
          traefik.http.routers.c.entrypoints: web
          traefik.http.routers.c.priority: "100000"
          traefik.http.services.tide.loadbalancer.server.port: "80"
    requests:
      - {url: "http://c.test/a", status: 301, location: "https://c.test:8443/a"}
      - {url: "http://c.test/a", method: POST, status: 308, location: "https://c.test:8443/a"}
      - {url: "https://a.test:8443/", to: &tide "tide_app:80", certificate: [a.test], seen: {X-Forwarded-Port: "8443"}}
      - {url: "https://b.test:8443/", to: *tide, certificate: default}
      - {url: "http://a.test:8080/", to: *tide, headers: {Host: a.test}, seen: {X-Forwarded-Port: "80"}}
      - {url: "http://a.test:8443/", status: 404}
      - {url: "https://a.test:8443/", protocol: websocket, headers: {Accept-Encoding: gzip}, to: *tide, status: 101,
         seen: {X-Forwarded-Proto: wss}}

  - name: routers and servers of a file, and health checks that pass
    confirmed: "3.7.1"
    basis: source
    static:
      file:
        http:
          routers:
            far: {rule: Host(`far.test`), service: far, middlewares: [sorry, stamp@swarm], entryPoints: [web]}
            near: {rule: Host(`near.test`), service: near@swarm, middlewares: [short]}
            deaf: {rule: Host(`deaf.test`), service: deaf, middlewares: [sorry]}
          middlewares:
            sorry: {errors: {status: ["500-599", 404], service: far, query: "/sorry?from={url}"}}
            short: {buffering: {maxResponseBodyBytes: 100}}
          services:
            far: {loadBalancer: {servers: [{url: "http://shed_app:81/ignored"}], passHostHeader: false}}
            deaf: {loadBalancer: {servers: [{url: "http://shed_app:1"}]}}
    services:
      shed_app:
        answers: [{path: /long, status: 200, body_bytes: 200}, {path: /pulse, status: 204}]
        labels:
          traefik.enable: "true"
          traefik.http.middlewares.stamp.headers.customresponseheaders.X-Stamp: wax
          traefik.http.routers.own.rule: Host(`own.test`)
          traefik.http.routers.own.service: far@file
          traefik.http.services.near.loadbalancer.server.port: "80"
          traefik.http.services.near.loadbalancer.healthcheck.path: /pulse
          traefik.http.services.near.loadbalancer.healthcheck.port: "81"
          traefik.http.services.near.loadbalancer.healthcheck.scheme: http
          traefik.http.services.near.loadbalancer.healthcheck.interval: "10"
          traefik.http.services.near.loadbalancer.healthcheck.unhealthyinterval: 1s
          traefik.http.services.near.loadbalancer.healthcheck.headers.X-Probe: "1"
    requests:
      - {url: "http://far.test/a", to: "shed_app:81", path: /a, seen: {Host: "shed_app:81"}, response: {X-Stamp: wax}}
      - {url: "http://own.test/", to: "shed_app:81"}
      - {url: "http://near.test/", to: "shed_app:80"}
      - {url: "http://near.test/long", to: "shed_app:80", status: 500, body: Internal Server Error}
      - {url: "http://deaf.test/a?b", status: 502, body: {contains: hello},
         also_asked: {to: "shed_app:81", path: "/sorry?from=http%3A%2F%2Fdeaf.test%2Fa%3Fb"}}

  - name: routers and services that Traefik adds
    confirmed: "3.7.1"
    basis: source
    static: {exposed_by_default: true}
    services:
      auto_ruleless:
        labels:
          traefik.http.routers.ruleless.entrypoints: web
          traefik.http.services.ruleless.loadbalancer.server.port: "80"
      auto_pair:
        labels:
          traefik.http.services.one.loadbalancer.server.port: "81"
          traefik.http.services.two.loadbalancer.server.port: "82"
      auto_mixed:
        labels:
          traefik.tcp.routers.mixed.rule: HostSNI(`mixed.test`)
          traefik.tcp.routers.mixed.tls: "true"
          traefik.tcp.services.mixed.loadbalancer.server.port: "81"
          traefik.http.services.mixed.loadbalancer.server.port: "80"
    requests:
      - {url: "http://auto-ruleless/", to: "auto_ruleless:80"}
      - {url: "http://auto-pair/", status: 404}
      - {url: "http://auto-mixed/", to: "auto_mixed:80"}
      - {url: "https://mixed.test/", to: "auto_mixed:81"}
