package k3s

import (
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/upstream"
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
	if s.Role != Server {
		return
	}
	args := []string{"admission-control-config-file=" + admissionFile}
	// Pod Security ignores a Service's externalIPs, with which it can capture any port of any node (CVE-2020-8554).
	for _, plugin := range []string{upstream.AdmissionPlugin, "DenyServiceExternalIPs"} {
		if !s.disablesPlugin(plugin) { // the API server exits if a plugin is in both lists
			args = append(args, "enable-admission-plugins="+plugin)
		}
	}
	lists["kube-apiserver-arg"] = append(lists["kube-apiserver-arg"], args...)
}

// disablesPlugin reports whether the user has turned an admission plugin off.
func (s Spec) disablesPlugin(plugin string) bool {
	return slices.ContainsFunc(flags.Values(append(parseArgs(s.Args), s.fileFlags...), "kube-apiserver-arg"), func(arg string) bool {
		name, plugins, _ := strings.Cut(arg, "=")
		return strings.Trim(name, "+-") == "disable-admission-plugins" && slices.Contains(strings.Split(plugins, ","), plugin)
	})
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
