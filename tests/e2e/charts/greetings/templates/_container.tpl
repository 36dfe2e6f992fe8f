{{/* A container that runs the operator's image. Its argument selects what it does. */}}
{{- define "greetings.container" -}}
name: operator
image: {{ .root.Values.image }}
command: [operator, {{ .mode }}]
env:
- {name: GROUP, value: {{ .root.Values.group }}}
- {name: SERVICE, value: operator}
- {name: REGISTRATION, value: {{ .root.Release.Namespace }}.example.com}
- {name: FORBIDDEN, value: {{ .root.Values.forbidden }}}
- {name: REVISION, value: {{ .root.Release.Revision | quote }}}
- {name: POD_ID, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
{{- end }}
