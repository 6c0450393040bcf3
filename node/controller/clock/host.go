package clock

import (
	"context"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/process"
)

// Linux is the [Host] of Muster's OS image.
type Linux struct{}

// Read implements [Host].
func (Linux) Read(ctx context.Context, withChrony bool) (r Reading, err error) {
	if withChrony {
		tracking, _ := process.Output(ctx, "chronyc", "-c", "tracking") // an admin may have stopped chronyd
		r.Stratum, r.Following = parseTracking(tracking)
	}
	r.Now = time.Now()
	r.Uptime, err = host.Uptime()
	return r, err
}

// parseTracking parses the output of `chronyc -c tracking`: the reference ID, the server's address, the stratum, and
// further fields. The address is empty unless chronyd follows a server.
func parseTracking(csv string) (stratum int, following bool) {
	fields := strings.Split(csv, ",")
	if len(fields) < 3 {
		return 0, false
	}
	stratum, _ = strconv.Atoi(fields[2])
	return stratum, fields[1] != ""
}

// RTC implements [Host].
func (Linux) RTC() time.Time {
	text, _ := os.ReadFile("/sys/class/rtc/rtc0/since_epoch") // fails also if the RTC has lost power
	seconds, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
	if err != nil {
		return time.Time{}
	}
	return time.Unix(seconds, 0)
}

// SetRTC implements [Host].
func (Linux) SetRTC(t time.Time) error {
	device, err := os.Open("/dev/rtc0")
	if err != nil {
		return err
	}
	defer device.Close()
	t = t.UTC()
	return unix.IoctlSetRTCTime(int(device.Fd()), &unix.RTCTime{
		Sec: int32(t.Second()), Min: int32(t.Minute()), Hour: int32(t.Hour()),
		Mday: int32(t.Day()), Mon: int32(t.Month() - 1), Year: int32(t.Year() - 1900),
	})
}

// RestartChrony implements [Host].
func (Linux) RestartChrony(ctx context.Context) error {
	_, err := host.Systemctl(ctx, "try-restart", "chrony.service")
	return err
}
