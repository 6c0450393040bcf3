package upstream

import (
	"regexp"
	"strconv"
	"strings"
)

var versionPattern = regexp.MustCompile(`\sversion (v\d+\.\d+\.\d+\S*)`)

// ParseVersion returns the version in the output of `k3s --version`, or "" if there is none. The first word is the name
// of the binary's file: "k3s-arm64 version v1.36.3+k3s1 (abcdef12)".
//
// Source: pkg/cli/cmds/root.go (NewApp), pkg/cli/cmds/agent.go (appName). Read for: 2020 to about v1.34.
//
// Test: VersionLineNamesTheFile.
func ParseVersion(output string) string {
	if match := versionPattern.FindStringSubmatch(output); match != nil {
		return match[1]
	}
	return ""
}

// UsageError starts the first line that K3s prints for a flag that it does not accept. The line goes to standard
// output, even with --help, and K3s unpacks nothing before it.
//
// Source: command.go (Run) in github.com/urfave/cli v2.27.7, which v1.36 uses; cmd/k3s/main.go, read for about v1.34.
//
// Test: UnknownFlagIsIncorrectUsage.
const UsageError = "Incorrect Usage: "

// ResetDone is part of the message with which --cluster-reset reports success. The exit code can be 0 after a failure
// too.
//
// Source: pkg/etcd/etcd.go (Reset). Read for: v1.36.
//
// Test: ClusterResetReportsSuccessAndExits.
const ResetDone = "membership has been reset"

// logLine is logrus's text format.
var logLine = regexp.MustCompile(`^(?:time=(?:"[^"]*"|\S+) )?level=(\w+) msg=("(?:[^"\\]|\\.)*"|\S+)`)

// lostLease matches what client-go logs before a Kubernetes component exits K3s's process, bypassing logrus
// (k8s.io/client-go/tools/leaderelection, v0.36). The components' own "leaderelection lost" also follows a normal stop.
var lostLease = regexp.MustCompile(`"Failed to renew lease" lock="([\w/-]+)" err="context deadline exceeded"`)

// etcdFatal matches the last line of the embedded etcd, which logs JSON with zap, before it exits K3s's process.
var etcdFatal = regexp.MustCompile(`^\{"level":"fatal",.*?"msg":("(?:[^"\\]|\\.)*")`)

// ExitReason returns the last reason for exiting that K3s gives in its log, or "" if there is none. The reason can
// contain secrets.
//
// Errors during start-up are logged as fatal. A component that fails later requests a shutdown, which is logged as an
// error; some versions quote the reason a second time. Older versions log "kubelet exited: …" and the like.
// etcd's fatal errors and Go's panics bypass K3s's logger.
//
// Source: pkg/cli/cmds/root.go (MustRun), pkg/signals/signals.go, pkg/executor/embed/embed.go. Read for: about v1.34.
//
// Test: FailedComponentLogsAShutdownRequest, ChangedPasswdFileIsFatal.
func ExitReason(log string) string {
	var reason string
	for line := range strings.Lines(log) {
		if lease := lostLease.FindStringSubmatch(line); lease != nil {
			reason = "failed to renew the leader lease " + lease[1]
			continue
		}
		if fatal := etcdFatal.FindStringSubmatch(line); fatal != nil {
			reason = "etcd: " + unquote(fatal[1])
			continue
		}
		if strings.HasPrefix(line, "panic: ") {
			reason = strings.TrimSpace(line)
			continue
		}
		match := logLine.FindStringSubmatch(line)
		if match == nil {
			continue
		}
		level, message := match[1], unquote(match[2])
		if cause, ok := strings.CutPrefix(message, "Shutdown request received: "); ok {
			reason = unquote(cause)
		} else if level == "fatal" || strings.Contains(message, " exited: ") {
			reason = message
		}
	}
	return reason
}

func unquote(text string) string {
	if unquoted, err := strconv.Unquote(text); err == nil {
		return unquoted
	}
	return text
}

// HasLostEtcdEntries reports whether K3s last exited with the panic of an etcd member whose log is shorter than its
// leader remembers (commitTo in go.etcd.io/raft/v3/log.go). The files of such a member can look intact.
//
// Test: TestLongDamage_KubernetesFiles.
func HasLostEtcdEntries(log string) bool {
	return strings.HasPrefix(ExitReason(log), "panic: tocommit(")
}
