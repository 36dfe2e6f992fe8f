# The sites whose names begin with `refused-` may differ from Traefik, if Kybern names them.
items:
  - {kind: TLSStore, key: kube-system/default, spec: {defaultCertificate: {secretName: default}}}
  - {kind: Middleware, key: a/secure, spec: {headers: {stsSeconds: 60, stsIncludeSubdomains: true, stsPreload: true, frameDeny: true, contentTypeNosniff: true,
      browserXssFilter: true, referrerPolicy: same-origin, contentSecurityPolicy: "default-src 'self'", permissionsPolicy: "camera=()"}}}
  - {kind: Middleware, key: a/old, spec: {headers: {sslRedirect: true, featurePolicy: "camera 'none'", hostsProxyHeaders: [X-Forwarded-Host]}}}
  - {kind: Middleware, key: a/custom, spec: {headers: {customRequestHeaders: {X-Forwarded-Proto: https, X-User: ""}, stsSeconds: 1, forceSTSHeader: true,
      customResponseHeaders: {X-Powered-By: "", X-Frame-Options: SAMEORIGIN}}}}
  - {kind: Middleware, key: a/cors, spec: {headers: {accessControlAllowOriginList: ["https://app.test"], accessControlAllowMethods: [GET, PUT],
      accessControlMaxAge: 9, accessControlAllowCredentials: true, accessControlExposeHeaders: [X-A], addVaryHeader: true}}}
  - {kind: Middleware, key: a/rate, spec: {rateLimit: {average: 1, period: 1h, burst: 2}}}
  - {kind: Middleware, key: a/inside, spec: {ipAllowList: {sourceRange: [$CLIENT]}}}
  - {kind: Middleware, key: a/outside, spec: {ipWhiteList: {sourceRange: [192.0.2.0/24]}}}
  - {kind: Middleware, key: a/small, spec: {buffering: {maxRequestBodyBytes: 10}}}
  - {kind: Middleware, key: a/basic, spec: {basicAuth: {secret: users}}}
  - {kind: Middleware, key: a/named, spec: {basicAuth: {secret: users, realm: Lab, headerField: X-User, removeHeader: true}}}
  - {kind: Middleware, key: a/forward, spec: {forwardAuth: {authResponseHeaders: [X-User], addAuthCookiesToResponse: [s]}}}
  - {kind: Middleware, key: a/strip, spec: {stripPrefix: {prefixes: [/other, /strip]}}}
  - {kind: Middleware, key: a/https, spec: {redirectScheme: {scheme: https, permanent: true}}}
  - {kind: Middleware, key: a/port, spec: {redirectScheme: {scheme: https, port: "8443"}}}
  - {kind: Middleware, key: a/regex, spec: {redirectRegex: {regex: "^https://([^/]*)/regex(.*)", replacement: "https://www.${1}/new$2"}}}
  - {kind: Middleware, key: a/chain, spec: {chain: {middlewares: [{name: secure}, {name: https}, {name: basic}]}}}
  - {kind: Middleware, key: a/loop, spec: {chain: {middlewares: [{name: loop}]}}}
  - {kind: Middleware, key: a/compress, spec: {compress: {}}}
  - kind: IngressRoute
    key: a/headers
    spec:
      routes:
        - {match: "Host(`headers.test`) && PathPrefix(`/secure`)", middlewares: [{name: secure}], services: &web [{name: web, port: 80}]}
        - {match: "Host(`headers.test`) && PathPrefix(`/custom`)", middlewares: [{name: custom}, {name: secure}], services: *web}
        - {match: "Host(`headers.test`) && PathPrefix(`/cors`)", middlewares: [{name: cors}, {name: basic}], services: *web}
  - kind: IngressRoute
    key: a/old
    spec:
      routes:
        - {match: "Host(`old.test`) && PathPrefix(`/old`)", middlewares: [{name: old}], services: *web}
  - kind: IngressRoute
    key: a/limits
    spec:
      routes:
        - {match: "Host(`limits.test`) && PathPrefix(`/inside`)", middlewares: [{name: inside}], services: *web}
        - {match: "Host(`limits.test`) && PathPrefix(`/outside`)", middlewares: [{name: outside}], services: *web}
        - {match: "Host(`limits.test`) && PathPrefix(`/small`)", middlewares: [{name: small}], services: *web}
  - kind: IngressRoute
    key: a/logins
    spec:
      routes:
        - {match: "Host(`logins.test`) && PathPrefix(`/basic`)", middlewares: [{name: basic}], services: *web}
        - {match: "Host(`logins.test`) && PathPrefix(`/named`)", middlewares: [{name: named}], services: *web}
        - {match: "Host(`logins.test`) && PathPrefix(`/forward`)", middlewares: [{name: forward}], services: *web}
        - {match: "Host(`logins.test`) && PathPrefix(`/strip`)", middlewares: [{name: strip}, {name: forward}], services: *web}
  - kind: IngressRoute
    key: a/paths
    spec:
      routes:
        - {match: "Host(`paths.test`) && PathPrefix(`/strip`)", middlewares: [{name: strip}], services: *web}
        - {match: "Host(`paths.test`) && PathPrefix(`/https`)", middlewares: [{name: https}], services: *web}
        - {match: "Host(`paths.test`) && PathPrefix(`/port`)", middlewares: [{name: port}], services: *web}
        - {match: "Host(`paths.test`) && PathPrefix(`/regex`)", middlewares: [{name: regex}], services: *web}
        - {match: "Host(`paths.test`) && PathPrefix(`/chain`)", middlewares: [{name: chain}], services: *web}
        - {match: "Host(`paths.test`) && PathPrefix(`/custom`)", middlewares: [{name: custom}, {name: https}], services: *web}
  - kind: IngressRoute
    key: a/rate
    spec:
      tls: {secretName: rate}
      routes:
        - {match: "Host(`rate.test`)", middlewares: [{name: rate}], services: *web}
  - kind: IngressRoute
    key: a/rules
    spec:
      routes:
        - {match: "Host(`rules.test`) || Host(`second.test`)", services: *web}
        - {match: "Host(`rules.test`) && Path(`/short`)", middlewares: [{name: outside}], services: *web}
        - {match: "Host(`rules.test`) && (PathPrefix(`/a`) || Path(`/b`)) && !HeaderRegexp(`CF-IPCountry`, `^CZ$`)", middlewares: [{name: outside}], services: *web}
        - {match: "Host(`second.test`) && Method(`POST`) && ClientIP(`$CLIENT`)", services: [{name: tls, port: 443}]}
        - {match: "HostRegexp(`.+`) && PathRegexp(`env$`)", priority: 99, services: [{kind: TraefikService, name: noop@internal}]}
  - kind: IngressRoute
    key: a/private
    spec:
      entryPoints: [lan]
      routes:
        - {match: "Host(`private.test`)", services: *web}
  - kind: IngressRoute
    key: a/broken
    spec:
      routes:
        - {match: "Host(`refused.test`) && Path(`/loop`)", middlewares: [{name: loop}], services: *web}
        - {match: "Host(`refused.test`) && Path(`/missing`)", middlewares: [{name: missing}], services: *web}
  - kind: IngressRoute
    key: a/compress
    spec:
      routes:
        - {match: "Host(`compress.test`)", middlewares: [{name: compress}], services: *web}
  - kind: Ingress
    key: a/redirect
    annotations:
      traefik.ingress.kubernetes.io/router.entrypoints: web
      traefik.ingress.kubernetes.io/router.middlewares: a-https@kubernetescrd
    spec:
      rules:
        - host: "pair.test"
          http:
            paths:
              - {path: /, pathType: Prefix, backend: {service: {name: web, port: {name: http}}}}
  - kind: Ingress
    key: a/secure
    annotations:
      traefik.ingress.kubernetes.io/router.tls: "true"
    spec:
      rules:
        - host: "pair.test"
          http:
            paths:
              - {path: /, pathType: Prefix, backend: {service: {name: web, port: {name: http}}}}
              - {path: /api, pathType: Prefix, backend: {service: {name: api, port: {name: https}}}}
              - {path: /api/x, pathType: Exact, backend: {service: {name: exact, port: {name: http}}}}
  - kind: Ingress
    key: a/both
    spec:
      tls: [{hosts: ["*.both.test"], secretName: both}]
      rules:
        - host: "*.both.test"
          http:
            paths:
              - {path: /, pathType: Prefix, backend: {service: {name: web, port: {name: http}}}}
  - kind: Ingress
    key: b/refused-foreign
    annotations:
      traefik.ingress.kubernetes.io/router.middlewares: a-basic@kubernetescrd
    spec:
      rules:
        - host: "foreign.test"
          http:
            paths:
              - {path: /, pathType: Prefix, backend: {service: {name: web, port: {name: http}}}}
