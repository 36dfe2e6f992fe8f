# String formats and patterns in the schemas of custom resources.
- name: strings are checked against their format
  kind: Widget
  properties:
    duration: {type: string, format: duration}
    email: {type: string, format: email}
    uri: {type: string, format: uri}
    hostname: {type: string, format: hostname}
    ipv4: {type: string, format: ipv4}
    byte: {type: string, format: byte}
    uuid4: {type: string, format: uuid4}
    ssn: {type: string, format: ssn}
    creditcard: {type: string, format: creditcard}
    rgbcolor: {type: string, format: rgbcolor}
    date-time: {type: string, format: date-time}
  steps:
  - create: {}
  - merge: {duration: '1d'}
  - merge: {duration: '2w'}
  - merge: {duration: '1 d'}
  - merge: {duration: '1h30m'}
  - merge: {duration: '3 Days and 2hr'}
  - merge: {duration: '1.5d'}
  - merge: {duration: '5 minutes'}
  - {merge: {duration: '1'}, error: must be of type duration}
  - {merge: {duration: 'd'}, error: must be of type duration}
  - {merge: {duration: '1 y'}, error: must be of type duration}
  - {merge: {duration: '1dd'}, error: must be of type duration}
  - merge: {email: 'a@b'}
  - merge: {email: 'A <a@b>'}
  - merge: {email: '"A, B" <a.b@c.d>'}
  - merge: {email: 'a@b (A)'}
  - merge: {email: '"a b"@c'}
  - {merge: {email: 'a'}, error: must be of type email}
  - {merge: {email: 'a..b@c'}, error: must be of type email}
  - {merge: {email: 'a@b c'}, error: must be of type email}
  - {merge: {email: 'a@'}, error: must be of type email}
  - {merge: {email: 'A <a@b'}, error: must be of type email}
  - merge: {uri: 'a:b c'}
  - merge: {uri: '/a b'}
  - merge: {uri: 'https://a/b?c d'}
  - merge: {uri: '*'}
  - {merge: {uri: 'a'}, error: must be of type uri}
  - {merge: {uri: 'https://a b/'}, error: must be of type uri}
  - {merge: {uri: '/%zz'}, error: must be of type uri}
  - merge: {hostname: 'a'}
  - merge: {hostname: 'a-b'}
  - merge: {hostname: 'my-host.example.com'}
  - merge: {hostname: 'é.example.com'}
  - {merge: {hostname: 'a_b'}, error: must be of type hostname}
  - {merge: {hostname: 'a.b.'}, error: must be of type hostname}
  - {merge: {hostname: 'a.b'}, error: must be of type hostname}
  - {merge: {hostname: 'my-host'}, error: must be of type hostname}
  - {merge: {hostname: '1.2.3.4'}, error: must be of type hostname}
  - {merge: {hostname: 'a-.example.com'}, error: must be of type hostname}
  - merge: {ipv4: '1.1.1.1'}
  - merge: {ipv4: '01.1.1.1'}
  - merge: {ipv4: '::ffff:1.1.1.1'}
  - {merge: {ipv4: '::1'}, error: must be of type ipv4}
  - {merge: {ipv4: '1.1.1'}, error: must be of type ipv4}
  - merge: {byte: 'YQ=='}
  - merge: {byte: 'YR=='}
  - {merge: {byte: ''}, error: must be of type byte}
  - {merge: {byte: 'YQ'}, error: must be of type byte}
  - {merge: {byte: 'Y==='}, error: must be of type byte}
  - merge: {uuid4: 'f47ac10b58cc-4372-A567-0e02b2c3d479'}
  - {merge: {uuid4: 'f47ac10b-58cc-4372-c567-0e02b2c3d479'}, error: must be of type uuid4}
  - merge: {ssn: '123 45 6789'}
  - {merge: {ssn: '123456789'}, error: must be of type ssn}
  - merge: {creditcard: '4111.1111.1111.1111'}
  - {merge: {creditcard: '0000000000000000'}, error: must be of type creditcard}
  - merge: {rgbcolor: 'rgb(0, 10 ,255)'}
  - {merge: {rgbcolor: 'rgb(01,1,1)'}, error: must be of type rgbcolor}
  - merge: {date-time: '2026-01-02t03:04:05.5z'}
  - merge: {date-time: '2026-01-02T03:04:05-08:00'}
  - {merge: {date-time: '2026-01-02 03:04:05Z'}, error: must be of type date-time}
  - {merge: {date-time: '2026-01-02T03:04Z'}, error: must be of type date-time}
  - {merge: {date-time: '2026-01-02T03:04:60Z'}, error: must be of type date-time}
  - {merge: {date-time: '2026-01-02T03:04:05'}, error: must be of type date-time}
  - {merge: {date-time: '2026-01-02T03:04:05+01'}, error: must be of type date-time}
- name: patterns have the syntax of RE2
  kind: Widget
  properties:
    dash: {type: string, pattern: '^[\w-.]+$'}
    range: {type: string, pattern: '^[\d-z+--]+$'}
    groups: {type: string, pattern: '^(?P<1>a)(?P<1>b)\p{^Greek}{01}$'}
  steps:
  - create: {dash: a-b.c, range: '1-z,', groups: 'abc{01}'}
  - {merge: {dash: a/b}, error: should match}
  - {merge: {range: a}, error: should match}
  - {merge: {groups: abc}, error: should match}
