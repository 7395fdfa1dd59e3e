{{/*
broker.toml, which all pods share. Values are written as JSON, which is also valid TOML for strings, numbers and
lists; `toToml` would turn the whole numbers of a values file into floats.
*/}}
{{- define "ledgermq.config" -}}
{{- $values := .Values -}}
{{- $listen := dict "client" "0.0.0.0:8081" "peer" "0.0.0.0:8082" "http" "0.0.0.0:8083" -}}
{{- $config := dict
  "cluster" (dict "name" (include "ledgermq.clusterName" .))
  "listen" $listen
  "storage" (dict "data_dir" "/var/lib/ledgermq/data")
  "access" (dict "mode" $values.access.mode)
  "peer_tls" (dict "mode" $values.peerTls.mode)
  "tls" (dict "mode" $values.tls.mode) -}}
{{- if $values.rocketmq4.enabled -}}
  {{- $_ := merge $listen (dict "remoting" "0.0.0.0:10911" "remoting_nameserver" "0.0.0.0:9876") -}}
{{- end -}}
{{- if $values.access.existingSecret -}}
  {{- $_ := set $config.access "key_file" "/etc/ledgermq/access/access-key" -}}
  {{- $_ := set $config.access "first_administrator_file" "/etc/ledgermq/access/first-administrator" -}}
{{- end -}}
{{- if $values.peerTls.existingSecret -}}
  {{- $_ := set $config.peer_tls "secret" "/etc/ledgermq/peer-tls/cluster-secret" -}}
{{- end -}}
{{- if $values.tls.existingSecret -}}
  {{- $_ := merge $config.tls (dict "cert" "/etc/ledgermq/tls/tls.crt" "key" "/etc/ledgermq/tls/tls.key") -}}
{{- end -}}
{{- if ($values.archive).existingSecret -}}
  {{- $_ := set $config "archive" (dict "credentials" "file:/etc/ledgermq/archive/credentials") -}}
{{- end -}}
{{- if $values.web.enabled -}}
  {{- $_ := set $listen "web" "0.0.0.0:8080" -}}
{{- end -}}
{{- if $values.mqtt.enabled -}}
  {{- $_ := set $listen "mqtt" "0.0.0.0:1883" -}}
{{- end -}}
{{- if $values.kafka.enabled -}}
  {{- $_ := set $listen "kafka" "0.0.0.0:9092" -}}
  {{- with $values.kafka.host -}}
    {{- $_ := set $config "advertise" (dict "kafka" (printf "%s:9092" .)) -}}
  {{- end -}}
{{- end -}}

{{- range $section, $keys := deepCopy $values.config -}}
  {{- if has $section (list "node" "nodes" "groups" "advertise") -}}
    {{- fail (printf "config.%s is set by the chart; use the values replicas, zones and groups instead" $section) -}}
  {{- else if hasKey $config $section -}}
    {{- range $key, $value := $keys -}}
      {{- if hasKey (get $config $section) $key -}}
        {{- fail (printf "config.%s.%s is set by the chart; values.yaml lists the values that control it" $section $key) -}}
      {{- end -}}
      {{- $_ := set (get $config $section) $key $value -}}
    {{- end -}}
  {{- else -}}
    {{- $_ := set $config $section $keys -}}
  {{- end -}}
{{- end -}}

{{- if $values.web.enabled -}}
  {{- /* Without authentication, the web port only accepts the host names that it knows. */ -}}
  {{- $name := include "ledgermq.fullname" . -}}
  {{- $qualified := printf "%s.%s" $name .Release.Namespace -}}
  {{- $hosts := list $name $qualified (printf "%s.svc" $qualified) (include "ledgermq.serviceHost" .) -}}
  {{- $web := $config.web | default dict -}}
  {{- $_ := set $config "web" (set $web "hosts" (concat $hosts ($web.hosts | default list))) -}}
{{- end -}}

{{- $ids := untilStep 1 (int (add1 $values.replicas)) 1 -}}
# Each pod reads its node id from LEDGERMQ_BROKER__NODE__ID.
{{- range $key, $value := $config }}
{{- if not (kindIs "map" $value) }}
{{ $key }} = {{ toRawJson $value }}
{{- end }}
{{- end }}
{{- range $section, $keys := $config }}
{{- if kindIs "map" $keys }}

[{{ $section }}]
{{- range $key, $value := $keys }}
{{ $key }} = {{ toRawJson $value }}
{{- end }}
{{- end }}
{{- end }}
{{- range $ids }}

[[nodes]]
id = {{ . }}
peer = "{{ include "ledgermq.podHost" (list $ .) }}:8082"
client = "{{ include "ledgermq.podHost" (list $ .) }}:8081"
{{- if $values.rocketmq4.enabled }}
remoting = "{{ include "ledgermq.remotingHost" $ }}:10911"
{{- end }}
{{- if le . (len ($values.zones | default list)) }}
zone = {{ toRawJson (index $values.zones (sub . 1)) }}
{{- end }}
{{- end }}
{{- range $index, $group := $values.groups }}

[[groups]]
id = {{ add1 $index }}
name = {{ toRawJson $group.name }}
members = {{ toRawJson $ids }}
{{- if $group.standby }}
standby = true
{{- end }}
{{- with $group.leaderZones }}
leader_zones = {{ toRawJson . }}
{{- end }}
{{- end }}
{{- end }}
