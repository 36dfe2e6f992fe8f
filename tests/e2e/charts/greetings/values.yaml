# API group of the Greetings, the same as in crds/, which Helm does not template.
group: greetings.example.com
image: kybern.local/operators:1
replicas: 1
# The webhook rejects texts that contain this word.
forbidden: spam
