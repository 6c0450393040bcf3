package checks

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
)

func TestPowerCheck_ReportsUndervoltage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := "<6>[    0.000000] Booting Linux on physical CPU 0x0000000000 [0x410fd083]\n"
		host := &fakeHost{booted: time.Now(), log: log}
		p := &powerMonitor{}
		check := func() condition.List { return p.check(host).List() }
		require.Empty(t, check())
		host.log += "<2>[   21.102030] hwmon hwmon1: Undervoltage detected!\n<6>[   25.134680] hwmon hwmon1: Voltage normalised\n" +
			"<2>[   60.000001] Under-voltage detected! (0x00050005)\n"
		time.Sleep(6 * time.Minute)
		require.Equal(t, condition.Undervoltage.New("count", 2, "ago", 5*time.Minute).List(), check())
		time.Sleep(undervoltageWarningPeriod)
		require.Empty(t, check())

		host.err = errors.New("operation not permitted")
		time.Sleep(kernelLogInterval)
		require.Empty(t, check())
	})
}
