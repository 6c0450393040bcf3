package checks

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAMachineSaysThatItsPowerSupplyIsWeak(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		booted, log := time.Now(), "<6>[    0.000000] Booting Linux on physical CPU 0x0000000000 [0x410fd083]\n"
		p := &Power{
			ReadKernelLog: func() ([]byte, error) { return []byte(log), nil },
			Uptime:        func() (time.Duration, error) { return time.Since(booted), nil },
		}
		check := func() string {
			t.Helper()
			msg, err := p.Run(t.Context(), nil)
			require.NoError(t, err)
			return append(msg, "")[0]
		}
		require.Empty(t, check())
		log += "<2>[   21.102030] hwmon hwmon1: Undervoltage detected!\n<6>[   25.134680] hwmon hwmon1: Voltage normalised\n" +
			"<2>[   60.000001] Under-voltage detected! (0x00050005)\n"
		time.Sleep(6 * time.Minute)
		require.Contains(t, check(), "its voltage fell 2 times, last 5m0s ago")
		time.Sleep(undervoltageWarningPeriod)
		require.Empty(t, check())

		p.ReadKernelLog = func() ([]byte, error) { return nil, errors.New("operation not permitted") }
		time.Sleep(powerCheckInterval)
		require.Empty(t, check())
	})
}
