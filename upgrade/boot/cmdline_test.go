package boot

import (
	"net/netip"
	"path"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseCommandLine_AcceptsValidAndRejectsInvalid(t *testing.T) {
	const image = " cos-img/filename=/cOS/active.img"
	const network = "root=http://192.0.2.1:8080/a/live.img muster.slot=live "
	for name, test := range map[string]struct {
		line string
		want CommandLine
		err  string
	}{
		"ours": {
			line: "BOOT_IMAGE=(loop0)/boot/vmlinuz root=LABEL=COS_STATE muster.fs=AB-1" + image +
				" muster.slot=active muster.image=ab12 console=ttyS0 panic=5\n",
			want: CommandLine{Label: "COS_STATE", FS: "ab-1", File: "/cOS/active.img", Slot: "active", Image: "ab12"},
		},
		"reset": {
			line: "root=LABEL=COS_RECOVERY cos-img/filename=/cOS/recovery.img muster.slot=recovery muster.reset",
			want: CommandLine{Label: "COS_RECOVERY", File: "/cOS/recovery.img", Slot: "recovery", Reset: true},
		},
		"last duplicate wins, quotes are honoured": {
			line: `root=/dev/sda root="LABEL=COS_STATE"` + image + ` quiet x="a root=LABEL=NO b"`,
			want: CommandLine{Label: "COS_STATE", File: "/cOS/active.img", Slot: "active"},
		},
		"what follows -- is for init": {
			line: "root=LABEL=A" + image + " -- root=LABEL=B",
			want: CommandLine{Label: "A", File: "/cOS/active.img", Slot: "active"},
		},
		"init": {
			line: "root=LABEL=A" + image + " init=/bin/sh",
			want: CommandLine{Label: "A", File: "/cOS/active.img", Slot: "active", Init: "/bin/sh"},
		},
		"live system on installation media": {
			line: "root=LABEL=MUSTER_LIVE muster.fs=2026-12-21-16-30-45-00 cos-img/filename=/cOS/live.img",
			want: CommandLine{
				Label: "MUSTER_LIVE", FS: "2026-12-21-16-30-45-00", File: "/cOS/live.img", Slot: "live",
			},
		},
		"a live system from the network": {
			line: network + "ip=192.0.2.7::192.0.2.1:255.255.255.0::: BOOTIF=01-52-54-00-12-AB-cd",
			want: CommandLine{
				URL: "http://192.0.2.1:8080/a/live.img", File: "/cOS/live.img", Slot: "live", NIC: NIC{
					MAC:     "52:54:00:12:ab:cd",
					Address: netip.MustParsePrefix("192.0.2.7/24"), Gateway: netip.MustParseAddr("192.0.2.1"),
				},
			},
		},
		"a network without a router": {
			line: "root=http://[fd00::1]/live.img muster.slot=live ip=192.0.2.7:::255.255.0.0 " +
				"BOOTIF=01-52-54-00-12-ab-cd",
			want: CommandLine{
				URL: "http://[fd00::1]/live.img", File: "/cOS/live.img", Slot: "live",
				NIC: NIC{MAC: "52:54:00:12:ab:cd", Address: netip.MustParsePrefix("192.0.2.7/16")},
			},
		},
		"A/B slot from the network": {
			line: "root=http://192.0.2.1/x muster.slot=active", err: "requires muster.slot=live",
		},
		"server hostname":    {line: "root=http://server/x muster.slot=live", err: "DNS is not available"},
		"URL without a path": {line: "root=http://192.0.2.1/ muster.slot=live", err: "http://IP:PORT/FILE"},
		"no BOOTIF":          {line: network + "ip=192.0.2.7:::255.255.255.0", err: "must identify the boot interface"},
		"no address":         {line: network + "BOOTIF=01-52-54-00-12-ab-cd", err: "CLIENT::GATEWAY:NETMASK"},
		"invalid netmask": {
			line: network + "BOOTIF=01-52-54-00-12-ab-cd ip=192.0.2.7:::255.0.255.0", err: "CLIENT::GATEWAY:NETMASK",
		},
		"invalid gateway": {
			line: network + "BOOTIF=01-52-54-00-12-ab-cd ip=192.0.2.7::x:255.255.255.0", err: "CLIENT::GATEWAY:NETMASK",
		},
		"empty":                       {line: "", err: `root="" must have the form LABEL=NAME`},
		"a device as root":            {line: "root=/dev/sda1" + image, err: "must have the form LABEL=NAME"},
		"invalid label":               {line: "root=LABEL=ABCDEFGHIJKLMNOPQ" + image, err: "must have the form LABEL=NAME"},
		"no image":                    {line: "root=LABEL=A", err: "cos-img/filename= is missing"},
		"image path escapes the root": {line: "root=LABEL=A cos-img/filename=/../x.img", err: "not an absolute path"},
		"a relative image":            {line: "root=LABEL=A cos-img/filename=x.img", err: "not an absolute path"},
		"unknown slot": {
			line: "root=LABEL=A" + image + " muster.slot=third", err: "must be one of active, passive, recovery",
		},
		"slot not derivable from the file name": {
			line: "root=LABEL=A cos-img/filename=/cOS/x.img", err: "must be one of active, passive, recovery",
		},
		"an init that is not absolute": {line: "root=LABEL=A" + image + " init=sh", err: "init="},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := ParseCommandLine(test.line)
			if test.err != "" {
				require.ErrorIs(t, err, ErrCommandLine)
				require.ErrorContains(t, err, test.err)
				return
			}
			require.NoError(t, err)
			require.Equal(t, test.want, got)
		})
	}
}

func FuzzParseCommandLine(f *testing.F) {
	f.Add(`root=LABEL=COS_STATE cos-img/filename=/cOS/active.img a="b c" -- d`)
	f.Add("root=http://192.0.2.1:1/a muster.slot=live ip=192.0.2.7::192.0.2.1:255.0.0.0 BOOTIF=01-52-54-00-12-34-56")
	f.Fuzz(func(t *testing.T, line string) {
		c, err := ParseCommandLine(line)
		if err != nil {
			require.ErrorIs(t, err, ErrCommandLine)
			return
		}
		require.NotEqual(t, c.Label == "", c.URL == "")
		require.Equal(t, path.Clean("/"+c.File), c.File)
		require.Contains(t, []string{SlotActive, SlotPassive, SlotRecovery, SlotLive}, c.Slot)
	})
}
