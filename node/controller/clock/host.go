package clock

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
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
		tracking, err := process.Output(ctx, "chronyc", "-c", "tracking")
		r.Stopped = err != nil // an admin may have stopped it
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

// Sources implements [Host].
func (Linux) Sources(ctx context.Context) []Source {
	sources, _ := process.Output(ctx, "chronyc", "-c", "sources") // an admin may have stopped chronyd
	authdata, _ := process.Output(ctx, "chronyc", "-c", "authdata")
	return parseSources(sources, authdata)
}

// parseSources parses two reports of chronyc(1). A line of sources has the mode, state, address, stratum, polling
// interval, reachability, age of the last sample, and the seconds by which the local clock is ahead. A line of authdata
// begins with the address and the mechanism.
func parseSources(sources, authdata string) (usable []Source) {
	hasKey := map[string]bool{}
	for line := range strings.Lines(authdata) {
		address, rest, _ := strings.Cut(line, ",")
		hasKey[address] = strings.HasPrefix(rest, "NTS,") || strings.HasPrefix(rest, "SK,")
	}
	for line := range strings.Lines(sources) {
		fields := strings.Split(line, ",")
		if len(fields) < 8 || !strings.ContainsAny(fields[1], "*+-") || fields[5] == "0" {
			continue
		}
		stratum, _ := strconv.Atoi(fields[3])
		ahead, _ := time.ParseDuration(fields[7] + "s") // zero changes nothing
		usable = append(usable, Source{
			Address: fields[2], Stratum: stratum, Offset: -ahead,
			IsSelected: fields[1] == "*", IsAuthenticated: fields[0] == "#" || hasKey[fields[2]],
		})
	}
	return usable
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
	if _, err := host.Systemctl(ctx, "restart", "ntp-sources.service"); err != nil {
		return err
	}
	_, err := host.Systemctl(ctx, "try-restart", "chrony.service")
	return err
}

var offsetPattern = regexp.MustCompile(`System clock wrong by (-?[0-9.]+) seconds`)

// Query implements [Host]. With -Q, a second chronyd validates a response, logs its offset and exits.
func (Linux) Query(ctx context.Context, server netip.Addr) (time.Duration, error) {
	directive := fmt.Sprintf("server %s iburst maxsamples 1", server)
	out, err := exec.CommandContext(ctx, "chronyd", "-Q", "-t", "2", directive).CombinedOutput()
	if err != nil {
		return 0, fmt.Errorf("chronyd -Q: %w: %q", err, out)
	}
	match := offsetPattern.FindSubmatch(out)
	if match == nil {
		return 0, fmt.Errorf("chronyd -Q printed no offset: %q", out)
	}
	return time.ParseDuration(string(match[1]) + "s")
}

// Slew implements [Host].
func (Linux) Slew(ctx context.Context, offset time.Duration) error {
	return process.Run(ctx, "chronyc", offsetCommand(offset))
}

// Step implements [Host].
func (Linux) Step(ctx context.Context, offset time.Duration) error {
	// chronyc sends 24 significant bits, which would leave an error of seconds per year.
	coarse := offset.Truncate(4096 * time.Second)
	return process.Run(ctx, "chronyc", "-m", offsetCommand(coarse), offsetCommand(offset-coarse), "makestep")
}

// offsetCommand returns the command that makes chronyd add an offset to the clock. chronyc(1) omits it, but chrony's
// own tests rely on it (test/system/100-clockupdate), and TestLongChrony_LANDoesNotOwnTheClock checks the image's.
func offsetCommand(offset time.Duration) string { return fmt.Sprintf("doffset %f", -offset.Seconds()) }
