package stagespec

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/config/tree"
)

func TestSSHDStep_AllowsPasswordsUnlessHardened(t *testing.T) {
	for name, c := range map[string]struct{ input, want string }{
		"nobody": {"hostname: a", ""},
		"the field's": {
			"users: [{name: ann, passwd: s3cret, groups: [admin]}]",
			"Match User ann\n    PasswordAuthentication yes\nMatch all\n",
		},
		"by a stage": {
			"stages: {initramfs: [{users: {bob: {passwd: x}, ann: {passwd: y}}}]}",
			"Match User ann,bob\n    PasswordAuthentication yes\nMatch all\n",
		},
		"locked, and a key": {
			"users: [{name: ann, passwd: x, lock_passwd: true}, {name: bob, ssh_authorized_keys: [a]}]", "",
		},
		"root, as on Kairos":   {"users: [{name: root, passwd: x}]", ""},
		"locked, as by shadow": {"users: [{name: ann, passwd: '!'}]", ""},
		"a pattern":            {"users: [{name: '*', passwd: x}, {name: 'a,b', passwd: x}]", ""},
		"hardened": {
			"install: {ssh_hardening: true}\nusers: [{name: ann, passwd: x, ssh_authorized_keys: [a]}]",
			"PasswordAuthentication no\nKbdInteractiveAuthentication no\nAuthenticationMethods publickey\n",
		},
		"closed as cloud-init does": {
			"ssh_pwauth: no\nusers: [{name: ann, passwd: x, ssh_authorized_keys: [a]}]",
			"PasswordAuthentication no\nKbdInteractiveAuthentication no\nAuthenticationMethods publickey\n",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var r tree.Report
			root := tree.Read("c.yaml", []byte(c.input), &r)
			require.NoError(t, r.Err())
			s := Stages{Root: root}
			if own := ExtractCloudInit(root); own != nil {
				s.CloudInit = append(s.CloudInit, own)
			}
			stages, err := s.Steps()
			require.NoError(t, err)
			step := s.SSHDStep(stages)
			require.Equal(t, sshdLoginsFile, step.Files[0].Path)
			_, rules, _ := strings.Cut(step.Files[0].Content, "\n")
			require.Equal(t, c.want, rules)
		})
	}
}

// FieldDocs must list exactly the fields that yip has.
func TestFieldDocs_CoverEveryStepField(t *testing.T) {
	documented := FieldNames()
	slices.Sort(documented)
	require.Equal(t, slices.Sorted(maps.Keys(yamlFields(stepType))), documented)
}
