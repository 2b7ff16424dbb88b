{{/*
Rejects a rollout while a pod is down. With the policy Parallel, Kubernetes would replace the last pod
regardless of the others, and of the disruption budget. The last pod itself may be down, and so may all
of them, because the rollout then stops nothing that serves.
*/}}
{{- define "breccia.checkPods" -}}
{{- $down := list }}
{{- range $number := until (int .count) }}
  {{- $name := printf "%s-%d" $.release.Name $number }}
  {{- $pod := lookup "v1" "Pod" $.release.Namespace $name }}
  {{- $isReady := false }}
  {{- range dig "status" "conditions" list $pod }}
    {{- if and (eq .type "Ready") (eq .status "True") }}{{ $isReady = true }}{{ end }}
  {{- end }}
  {{- if or (not $isReady) (dig "metadata" "deletionTimestamp" "" $pod) }}{{ $down = append $down $name }}{{ end }}
{{- end }}
{{- $others := without $down (printf "%s-%d" .release.Name (sub .count 1)) }}
{{- if and $others (lt (len $down) (int .count)) }}
  {{- $advice := "Wait for it, or set updateStrategy=OnDelete: see \"Roll out with a pod down\" in docs/deploy.md" }}
  {{- fail (printf "%s is not ready, and this upgrade would stop another pod. %s" (first $others) $advice) }}
{{- end }}
{{- end }}
