package k3s

import (
	"fmt"

	"github.com/muster-edge/muster/internal/durable"
)

// admissionFile configures Pod Security Admission, as in docs.k3s.io/security/hardening-guide.
const admissionFile = "/etc/rancher/k3s/muster-admission.yaml"

// The defaults apply to a Namespace without its own label. ServiceLB and local-path run privileged pods in kube-system.
const admissionConfig = `# Written by muster.
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: PodSecurity
    configuration:
      apiVersion: pod-security.admission.config.k8s.io/v1
      kind: PodSecurityConfiguration
      defaults: {enforce: baseline, warn: baseline}
      exemptions: {namespaces: [kube-system]}
`

// addPodSecurityFlags adds the values for [Spec.PodSecurity] to the repeatable flags.
func (s Spec) addPodSecurityFlags(lists map[string][]string) {
	if !s.PodSecurity {
		return
	}
	s.addKubeletDefault(lists, "seccomp-default=true")
	if s.Role == Server {
		lists["kube-apiserver-arg"] = append(lists["kube-apiserver-arg"], "admission-control-config-file="+admissionFile)
	}
}

// writeAdmissionFile must precede the configuration that names the file, because K3s exits without it.
func (s Spec) writeAdmissionFile(root string) error {
	if !s.PodSecurity || s.Role != Server {
		return nil
	}
	if _, err := durable.WriteIfChanged(root+admissionFile, []byte(admissionConfig), 0o600); err != nil {
		return fmt.Errorf("configure Pod Security: %w", err)
	}
	return nil
}
