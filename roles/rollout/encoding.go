package rollout

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // a machine's image may have none, and every machine has to read the record
)

// String returns a form like "3" or "10%".
func (s IntOrPercent) String() string {
	if s.Percent > 0 {
		return strconv.Itoa(s.Percent) + "%"
	}
	return strconv.Itoa(max(1, s.Count))
}

// MarshalText implements [encoding.TextMarshaler].
func (s IntOrPercent) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText parses a number or a percentage of workers.
func (s *IntOrPercent) UnmarshalText(text []byte) error {
	digits, percent := strings.CutSuffix(string(text), "%")
	n, err := strconv.Atoi(digits)
	switch {
	case err != nil, n < 1, percent && n > 100:
		return fmt.Errorf("%q is neither a number of workers (3) nor a percentage (10%%)", text)
	case percent:
		*s = IntOrPercent{Percent: n}
	default:
		*s = IntOrPercent{Count: n}
	}
	return nil
}

// MarshalJSON encodes each key in four bytes and each number of pods as a varint, all in base64. As a JSON object, the
// members would not fit into the ledger's record.
func (m Members) MarshalJSON() ([]byte, error) {
	var packed []byte
	for _, key := range slices.Sorted(maps.Keys(m)) {
		packed = binary.BigEndian.AppendUint32(packed, key)
		packed = binary.AppendUvarint(packed, uint64(m[key]))
	}
	return json.Marshal(packed)
}

// UnmarshalJSON is the inverse of [Members.MarshalJSON].
func (m *Members) UnmarshalJSON(text []byte) error {
	const keySize = 4
	var packed []byte
	if err := json.Unmarshal(text, &packed); err != nil {
		return err
	}
	*m = nil
	for len(packed) > 0 {
		pods, size := binary.Uvarint(packed[min(keySize, len(packed)):])
		if size <= 0 {
			return errors.New("a member of the baseline is incomplete")
		}
		setKey(m, binary.BigEndian.Uint32(packed), int(pods))
		packed = packed[keySize+size:]
	}
	return nil
}

// dayNames are the names of the days in a Window.
var dayNames = []string{"Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"}

// timeOfDayLayout is the format of times in a Window.
const timeOfDayLayout = "15:04"

// String returns a form like "Sat,Sun 22:00-04:00 Europe/Berlin", or "" if the window is always open.
func (w Window) String() string {
	if w.Length <= 0 {
		return ""
	}
	var words []string
	for _, day := range w.Days {
		words = append(words, dayNames[day])
	}
	at := func(sinceMidnight time.Duration) string {
		return time.Time{}.Add(sinceMidnight).Format(timeOfDayLayout)
	}
	text := strings.TrimSpace(strings.Join(words, ",") + " " + at(w.Start) + "-" + at(w.Start+w.Length))
	if w.Zone != nil {
		text += " " + w.Zone.String()
	}
	return text
}

// MarshalText implements [encoding.TextMarshaler].
func (w Window) MarshalText() ([]byte, error) { return []byte(w.String()), nil }

// UnmarshalText parses "[DAY,…] FROM-TO [ZONE]". If TO is not after FROM, it is on the next day. The default zone is
// UTC.
func (w *Window) UnmarshalText(text []byte) error {
	words := strings.Fields(string(text))
	if len(words) == 0 {
		*w = Window{}
		return nil
	}
	var next Window
	if !strings.Contains(words[0], ":") {
		for name := range strings.SplitSeq(words[0], ",") {
			day := slices.Index(dayNames, name)
			if day < 0 {
				return fmt.Errorf("window %q: invalid day %q; use %s", text, name, strings.Join(dayNames, ", "))
			}
			next.Days = append(next.Days, time.Weekday(day))
		}
		words = words[1:]
	}
	if len(words) == 0 || len(words) > 2 {
		return fmt.Errorf("invalid window %q; use a format such as \"Sat,Sun 22:00-04:00 Europe/Berlin\"", text)
	}
	from, to, _ := strings.Cut(words[0], "-")
	begin, err := time.Parse(timeOfDayLayout, from)
	end, err2 := time.Parse(timeOfDayLayout, to)
	if err != nil || err2 != nil {
		return fmt.Errorf("window %q: %q is not a time range such as 22:00-04:00", text, words[0])
	}
	next.Start = begin.Sub(begin.Truncate(24 * time.Hour))
	if next.Length = end.Sub(begin); next.Length <= 0 {
		next.Length += 24 * time.Hour
	}
	if len(words) == 2 {
		if next.Zone, err = time.LoadLocation(words[1]); err != nil {
			return fmt.Errorf("window %q: %q is not a time zone such as Europe/Berlin", text, words[1])
		}
	}
	*w = next
	return nil
}
