apiVersion: v2
name: greetings
description: Installs the operator in tests/clients/kube, for the Helm tests.
version: 1.0.0
