name: Bug report
description: FerroLB does not do what its manual says.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Report a vulnerability privately instead, on this repository's Security tab.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: Include the time, the Service or address, the client's network, and the steps to reproduce it.
    validations: {required: true}
  - type: textarea
    id: cluster
    attributes:
      label: Cluster
      value: |
        - FerroLB version or commit:
        - Installed with (Helm, Flux, Argo CD, k3s, source):
        - Kubernetes distribution and version:
        - CNI plugin, and kube-proxy mode or replacement:
        - Nodes (hardware or hypervisor, OS):
        - Router and switches:
    validations: {required: true}
  - type: textarea
    id: values
    attributes:
      label: Chart values
      description: From Git, or from `helm get values ferrolb -n ferrolb-system`.
      render: yaml
  - type: textarea
    id: report
    attributes:
      label: Diagnostics
      description: >-
        Attach the `ferrolb-report.txt` from "Report a bug" in `docs/troubleshooting.md`, or paste the output of
        `kubectl ferrolb doctor`. Collect it before you restart pods. It names your nodes, Services and clients'
        addresses, so read it first.
