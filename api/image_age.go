package api

import (
	"fmt"
	"time"
)

// describeImageAge returns a form like "34 days (packages of 2026-12-02)". It always includes the date, which is right
// even if the clock is wrong.
func describeImageAge(date, now time.Time) string {
	days := int(now.Sub(date) / (24 * time.Hour))
	age := fmt.Sprintf("%d days", days)
	switch {
	case now.Before(date):
		age = "unknown, because this computer's clock is behind"
	case days == 1:
		age = "1 day"
	}
	return fmt.Sprintf("%s (packages of %s)", age, date.Format(time.DateOnly))
}
