{{/* Rejects values that the schema cannot judge. */}}
{{- define "ledgermq.checkValues" -}}
{{- $values := .Values -}}
{{- if and (ne $values.access.mode "disabled") (not $values.access.existingSecret) -}}
  {{- fail (printf "access.mode=%s needs access.existingSecret: a Secret with the keys access-key and first-administrator" $values.access.mode) -}}
{{- end -}}
{{- if and (ne $values.peerTls.mode "disabled") (not $values.peerTls.existingSecret) -}}
  {{- fail (printf "peerTls.mode=%s needs peerTls.existingSecret: a Secret with the key cluster-secret" $values.peerTls.mode) -}}
{{- end -}}
{{- if and (hasPrefix "s3://" (dig "archive" "url" "" $values.config)) (not ($values.archive).existingSecret) (not (dig "archive" "credentials" "" $values.config)) -}}
  {{- fail "a bucket in config.archive.url needs archive.existingSecret: a Secret with the key credentials" -}}
{{- end -}}
{{- if and (eq $values.service.type "LoadBalancer") $values.rocketmq4.enabled (not $values.rocketmq4.host) -}}
  {{- fail "service.type=LoadBalancer needs rocketmq4.host, the load balancer's address, or rocketmq4.enabled=false" -}}
{{- end -}}
{{- if and (eq $values.service.type "LoadBalancer") (ne $values.access.mode "enforcing") (not $values.service.allowAnonymous) -}}
  {{- fail (printf "service.type=LoadBalancer with access.mode=%s gives full access, also to the console, to anyone who reaches the load balancer; set access.mode=enforcing, or accept this with service.allowAnonymous=true" $values.access.mode) -}}
{{- end -}}
{{- range $values.removedNodes -}}
  {{- if le (int .) (int $values.replicas) -}}
    {{- fail (printf "removedNodes lists node %d, but replicas=%d runs it; delete its old volume claim and remove it from the list" (int .) (int $values.replicas)) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/*
Rejects an upgrade that would cost the installed cluster its majority or its data. `lookup` finds nothing under
`helm template`, so tools that render the chart that way do not get these checks.
*/}}
{{- define "ledgermq.checkUpgrade" -}}
{{- $values := .Values -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "ledgermq.fullname" .) -}}
  {{- $installed := .metadata.annotations | default dict -}}
  {{- $removed := list -}}
  {{- range $values.removedNodes }}{{ $removed = append $removed (int .) }}{{ end -}}
  {{- /* The annotation, because `kubectl scale` changes spec.replicas but no membership. */ -}}
  {{- $replicas := int (get $installed "ledgermq/replicas") -}}
  {{- range untilStep (int (add1 $values.replicas)) (int (add1 $replicas)) 1 -}}
    {{- if not (has . $removed) -}}
      {{- fail (printf "replicas=%d would stop node %d, which may still be a voter; run `ledgermq admin cluster remove-node %d`, then list it in removedNodes" (int $values.replicas) . .) -}}
    {{- end -}}
  {{- end -}}
  {{- with get $installed "ledgermq/cluster-name" -}}
    {{- if ne . (include "ledgermq.clusterName" $) -}}
      {{- fail (printf "clusterName cannot change, because the volumes belong to the cluster %s" .) -}}
    {{- end -}}
  {{- end -}}
  {{- with get $installed "ledgermq/groups" -}}
    {{- $names := splitList "," . -}}
    {{- range $index, $name := $names -}}
      {{- if or (ge $index (len $values.groups)) (ne $name (index $values.groups $index).name) -}}
        {{- fail (printf "groups[%d] must remain %s: a broker group cannot be removed, renamed or moved" $index $name) -}}
      {{- end -}}
    {{- end -}}
    {{- range slice $values.groups (len $names) -}}
      {{- if not .standby -}}
        {{- fail (printf "the new broker group %s needs `standby: true`, followed by `ledgermq admin cluster add-group`" .name) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}
