name: Kybern cluster
description: Starts a Kubernetes-compatible cluster in one container, and sets KUBECONFIG for the following steps.
inputs:
  image:
    description: Kybern's image. By default, the one that was released with this action's tag.
  name:
    description: Name of the container.
    default: kybern
  api-port:
    description: Port of the API on the runner's loopback interface.
    default: "6443"
  config:
    description: Path of a file that describes the cluster.
  from:
    description: Path of an archive from `kybern dev save`.
  args:
    description: Additional arguments for `kybern dev run`, one per line.
  docker-args:
    description: Additional arguments for `docker run`, one per line.
outputs:
  kubeconfig:
    description: Path of the cluster's kubeconfig.
    value: ${{ steps.start.outputs.kubeconfig }}
runs:
  using: composite
  steps:
    - id: start
      shell: bash
      run: '"$GITHUB_ACTION_PATH/start.sh"'
      env:
        ACTION_REPOSITORY: ${{ github.action_repository }}
        ACTION_REF: ${{ github.action_ref }}
        IMAGE: ${{ inputs.image }}
        NAME: ${{ inputs.name }}
        API_PORT: ${{ inputs.api-port }}
        CONFIG: ${{ inputs.config }}
        FROM: ${{ inputs.from }}
        ARGS: ${{ inputs.args }}
        DOCKER_ARGS: ${{ inputs.docker-args }}
