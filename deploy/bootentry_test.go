package deploy

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAddBootEntry_ReplacesOwnEntriesAndChecksOrder(t *testing.T) {
	const others = "Boot0000* Windows Boot Manager\tHD(1,GPT,…)\nBoot0003* Muster rescue\tHD(2,GPT,…)\n"
	for name, c := range map[string]struct {
		after string
		ok    bool
	}{
		"first":               {after: "BootOrder: 0001,0000\n" + others + "Boot0001* Muster\tHD(2,GPT,…)\n", ok: true},
		"boot order locked":   {after: "BootOrder: 0000,0001\n" + others + "Boot0001* Muster\tHD(2,GPT,…)\n"},
		"entry was discarded": {after: "BootOrder: 0000\n" + others},
	} {
		t.Run(name, func(t *testing.T) {
			list := "BootOrder: 0000,0001\n" + others + "Boot0001* Muster\tHD(2,GPT,…)\nBoot000A  Muster\n"
			var changes []string
			err := addBootEntry("/dev/sda", func(args ...string) (string, error) {
				if len(args) > 0 {
					changes, list = append(changes, strings.Join(args, " ")), c.after
				}
				return list, nil
			})
			require.Equal(t, c.ok, err == nil, "%v", err)
			require.Len(t, changes, 3)
			require.Equal(t, []string{"--bootnum 0001 --delete-bootnum", "--bootnum 000A --delete-bootnum"}, changes[:2])
			require.Regexp(t, `^--create --disk /dev/sda --part 2 --loader \\EFI\\BOOT\\BOOT\w+\.EFI --label Muster$`,
				changes[2])
		})
	}
}
