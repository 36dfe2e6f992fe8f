# Settings for `kybern server` and `kybern agent`. Each flag of these commands is a key, without the leading dashes.
# See kybern-server(1) and kybern-agent(1). `kybern config validate` checks this file.

# The first server of a cluster needs no settings.

# To run pods on a server too:
#with-agent: true

# To join a cluster, set the address of one of its servers and a token from `kybern token create` on that server:
#server: https://10.0.0.1:6443
#token: K10...

# The address of this machine, if it is not the address of the interface with the default route:
#node-ip: 10.0.0.2
