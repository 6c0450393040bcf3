package upstream

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseVersion_AcceptsAnyBinaryName(t *testing.T) {
	for output, want := range map[string]string{
		"k3s version v1.36.3+k3s1 (abcdef12)\ngo version go1.26.0\n": "v1.36.3+k3s1",
		"k3s-arm64 version v1.36.3+k3s1 (abcdef12)\n":                "v1.36.3+k3s1",
		"k3s (1) version v1.37.0-rc1+k3s1 (abcdef12)\n":              "v1.37.0-rc1+k3s1",
		"ls (GNU coreutils) 9.1\n":                                   "",
		"go version go1.26.0\n":                                      "",
	} {
		require.Equal(t, want, ParseVersion(output), output)
	}
}

func TestExitReason_ReturnsLastLoggedReason(t *testing.T) {
	const at = `time="2026-03-05T20:00:01Z" `
	const renewal = `I1226 12:55:27.416791      54 leaderelection.go:304] "Failed to renew lease" lock="kube-system/kube-scheduler" `
	for name, c := range map[string]struct{ log, want string }{
		"fatal":        {at + `level=fatal msg="no token"`, "no token"},
		"shutdown":     {at + `level=error msg="Shutdown request received: etcd cluster join failed: why"`, "etcd cluster join failed: why"},
		"quoted twice": {at + `level=error msg="Shutdown request received: \"bad \\\"flag\\\"\""`, `bad "flag"`},
		"component":    {at + `level=error msg="kubelet exited: why"`, "kubelet exited: why"},
		"latest wins":  {at + "level=fatal msg=old\n" + at + `level=error msg="Shutdown request received: new"`, "new"},
		"lost lease":   {renewal + `err="context deadline exceeded"`, "failed to renew the leader lease kube-system/kube-scheduler"},
		"ended lease":  {renewal + `err="context canceled"`, ""},
		"etcd":         {`{"level":"fatal","ts":"2026-03-05T20:00:01Z","msg":"failed to read WAL","error":"why"}`, "etcd: failed to read WAL"},
		"etcd warning": {`{"level":"warn","ts":"2026-03-05T20:00:01Z","msg":"slow fdatasync"}`, ""},
		"panic":        {"panic: why\n\ngoroutine 1 [running]:\n", "panic: why"},
		"signal":       {at + `level=info msg="Shutdown request received"`, ""},
		"other error":  {at + `level=error msg="Sending HTTP 503 response"`, ""},
	} {
		require.Equal(t, c.want, ExitReason(c.log), name)
	}
}

func FuzzOutput(f *testing.F) {
	f.Add(`time=now level=error msg="Shutdown request received: \"k3s version v1.2.3\""`)
	f.Fuzz(func(t *testing.T, text string) {
		ExitReason(text)
		require.Contains(t, text, ParseVersion(text))
	})
}
