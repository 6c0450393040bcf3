package upstream

// KubeletDropInDir holds *.conf files that the kubelet merges in alphabetical order, after K3s's 00-k3s-defaults.conf.
// K3s's defaults do not set failCgroupV1, which exists since Kubernetes 1.31 and defaults to true since 1.35. K3s
// before v1.32 ignores the directory.
//
// Source: pkg/daemons/agent/agent.go (defaultKubeletConfig), read for about v1.34;
// docs.k3s.io/installation/configuration#kubelet-configuration-files.
//
// Test: KubeletReadsDropIns.
const KubeletDropInDir = AgentDir + "/etc/kubelet.conf.d"

// PolicyRuleComment is how iptables-save prints the start of the comment on the ACCEPT rules that the network policy
// controller adds to INPUT, FORWARD and OUTPUT. k3s-killall.sh finds them by the same prefix.
//
// Source: ensureExplicitAccept in K3s's fork of kube-router (seen in published rule dumps), install.sh.
// Read for: undated.
//
// Test: NetworkPolicyRulesHaveTheirComment.
const PolicyRuleComment = `--comment "KUBE-ROUTER `
