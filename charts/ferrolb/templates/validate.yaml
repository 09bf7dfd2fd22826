{{- /* Checks for which values.schema.json could not give a helpful message. */}}
{{- $datapath := .Values.datapath | default dict }}
{{- $adminPorts := dict "speaker" (.Values.speaker.adminPort | default 7981 | int) }}
{{- if $datapath.enabled }}
  {{- $_ := $datapath.adminPort | default 7983 | int | set $adminPorts "datapath" }}
  {{- if eq $adminPorts.speaker $adminPorts.datapath }}
    {{- fail (printf "datapath.adminPort: %d is also speaker.adminPort. Use another port" $adminPorts.datapath) }}
  {{- end }}
  {{- $probePort := $datapath.probePort | default 7978 | int }}
  {{- if eq $probePort (.Values.gossip.port | default 7979 | int) }}
    {{- fail (printf "gossip.port: %d is also datapath.probePort. Use another port" $probePort) }}
  {{- end }}
{{- end }}
{{- $scraped := list }}
{{- range $component, $_ := $adminPorts }}
  {{- $pod := list $ (replace "datapath" "proxy" $component) }}
  {{- $metrics := include "ferrolb.metricsBind" $pod }}
  {{- if regexMatch (values $adminPorts | join "|" | printf `^(127\.0\.0\.1|0\.0\.0\.0|\[::\]):0*(%s)$`) $metrics }}
    {{- $free := without (ternary (list 7982 7985 7987) (list 7984 7986 7988) (eq $component "speaker")) $adminPorts.speaker $adminPorts.datapath | first }}
    {{- fail (printf "%s.metricsBind: %q conflicts with the admin port. Use another port, such as %d" $component $metrics $free) }}
  {{- end }}
  {{- with include "ferrolb.metricsPort" $pod }}
    {{- if regexMatch `^127\.|^\[::1\]|:0+$` $metrics }}
      {{- fail (printf "%s.metricsBind: the PodMonitor cannot reach %q. Remove the value, or use [::] and a fixed port" $component $metrics) }}
    {{- end }}
    {{- if has . $scraped }}
      {{- fail (printf "%s.metricsBind: %q has the same port as datapath.metricsBind. Use another port" $component $metrics) }}
    {{- end }}
    {{- $scraped = append $scraped . }}
  {{- end }}
{{- end }}
{{- range $component := append (keys $adminPorts) "controller" }}
  {{- $memory := (((get $.Values $component).resources).limits).memory | toString }}
  {{- if regexMatch `^[1-9][0-9]{0,5}m?$` $memory }}
    {{- fail (printf "%s.resources.limits.memory: %q is less than 1 MB. Use a unit, as in 128Mi" $component $memory) }}
  {{- end }}
{{- end }}
{{- $workloads := dict "controller" "controller/deployment" "speaker" "speaker/daemonset" "datapath" "proxy/daemonset" }}
{{- range $component, $file := $workloads }}
{{- with (include (printf "%s/%s.yaml" $.Template.BasePath $file) $ | fromYaml).spec }}
  {{- $labels := .template.metadata.labels }}
  {{- range $key, $value := (get $.Values $component).podLabels }}
    {{- if ne $value (get $labels $key) }}
      {{- fail (printf "%s.podLabels: the chart sets %q. Use another key" $component $key) }}
    {{- end }}
  {{- end }}
  {{- $seen := list }}
  {{- range (first .template.spec.containers).args }}
    {{- $flag := regexFind "^--[^=]+" . }}
    {{- if has $flag (without $seen "" "--seed" "--load-balancer-class") }}
      {{- fail (printf "%s.extraArgs: %q repeats a flag. Remove it, or set the flag's chart value" $component .) }}
    {{- end }}
    {{- $seen = append $seen $flag }}
  {{- end }}
  {{- $seen = list }}
  {{- range (first .template.spec.containers).env }}
    {{- if has .name $seen }}
      {{- fail (printf "%s.extraEnv: %q is set twice. Remove it, or set the chart value for it" $component .name) }}
    {{- end }}
    {{- $seen = append $seen .name }}
  {{- end }}
  {{- $rolling := (.updateStrategy).rollingUpdate | default dict }}
  {{- $surge := $rolling.maxSurge | default 0 | toString }}
  {{- if not (or (has $surge (list "0" "0%")) (has (toString $rolling.maxUnavailable) (list "0" "0%"))) }}
    {{- fail (printf "%s.updateStrategy: maxSurge is %s, which a DaemonSet cannot combine with maxUnavailable. Set maxUnavailable to 0" $component $surge) }}
  {{- end }}
{{- end }}
{{- end }}
