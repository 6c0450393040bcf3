package boot

import (
	"io/fs"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestModuleLoader_AppliesKernelCommandLine(t *testing.T) {
	l := newModuleLoader(`quiet nvme-core.default_ps_max_latency_us=0 nvme_core.multipath usbhid.quirks="a b" ` +
		`iTCO_wdt.heartbeat=9 modprobe.blacklist=sp5100-tco,wdat_wdt module_blacklist=i6300esb -- nvme.ignored=1`)
	for module, want := range map[string]string{
		"nvme_core": `async_probe default_ps_max_latency_us="0" multipath`,
		"usbhid":    `async_probe quirks="a b"`,
		"iTCO_wdt":  `heartbeat="9"`,
		"nvme":      "async_probe",
	} {
		require.Equal(t, want, l.options(module))
	}
	for _, module := range []string{"sp5100_tco", "wdat_wdt", "i6300esb"} {
		require.ErrorContains(t, l.load("/missing/"+module+".ko"), "blacklisted")
	}
	require.ErrorIs(t, l.load("/missing/softdog.ko"), fs.ErrNotExist)
}

func TestLoadInOrder_SkipsModulesThatNeedFailedOne(t *testing.T) {
	var tried []string
	count := loadInOrder("/scsi_mod.ko\n/hv-bus.ko\n/hv_a.ko scsi_mod hv-bus\n/hv_b.ko hv_a\n/softdog.ko\n/sd.ko scsi_mod\n",
		func(file string) bool {
			tried = append(tried, file)
			return file != "/hv-bus.ko"
		})
	require.Equal(t, []string{"/scsi_mod.ko", "/hv-bus.ko", "/sd.ko"}, tried)
	require.Equal(t, 2, count)
}

func TestNeededModules_ReadsModinfo(t *testing.T) {
	require.Equal(t, []string{"a", "b-c"}, neededModules([]byte("license=GPL\x00depends=a,b-c\x00name=x\x00")))
	require.Empty(t, neededModules([]byte("license=GPL\x00depends=\x00name=x\x00")))
	require.Empty(t, neededModules(nil))
}
