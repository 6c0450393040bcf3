package k3s

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/upstream"
)

func TestDriver_ExtendsLeasesUnlessTheUserConfiguresThem(t *testing.T) {
	const manager, cloud, scheduler = "kube-controller-manager-arg", "kube-cloud-controller-manager-arg", "kube-scheduler-arg"
	for name, c := range map[string]struct {
		arg, file string
		want      []string
	}{
		"default":        {want: []string{manager, cloud, scheduler}},
		"other argument": {arg: "--kube-scheduler-arg=v=2", want: []string{manager, cloud, scheduler}},
		"argument":       {arg: "--kube-scheduler-arg=--leader-elect-lease-duration=12s", want: []string{manager, cloud}},
		"alias":          {arg: "--kube-controller-arg leader-elect-renew-deadline=12s", want: []string{cloud, scheduler}},
		"scheduler file": {arg: "--kube-scheduler-arg=config=/etc/scheduler.yaml", want: []string{manager, cloud}},
		"K3s's file":     {file: cloud + ": [leader-elect-lease-duration=60s]", want: []string{manager, scheduler}},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t)
			m.write(upstream.ConfigFile, c.file)
			spec := initMaster()
			if c.arg != "" {
				spec.Args = []string{c.arg}
			}
			_, _, _, err := m.driver().prepare(t.Context(), spec)
			require.NoError(t, err)
			text, err := os.ReadFile(m.path(configFile))
			require.NoError(t, err)
			written, err := flags.ParseFile(text)
			require.NoError(t, err)
			var extended []string
			for _, flag := range written {
				if flag.Value == "leader-elect-renew-deadline=15s" {
					extended = append(extended, flag.Name)
				}
			}
			require.ElementsMatch(t, c.want, extended)
		})
	}
}
