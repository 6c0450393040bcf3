package grub

import (
	"bytes"
	_ "embed"
	"fmt"
	"strings"
	"text/template"
)

//go:embed grub.cfg
var script string

// ConfigFile is the path of the script on COS_STATE, and of its fallback copy on COS_RECOVERY.
const ConfigFile = "grub2/grub.cfg"

// MenuTimeout is how long the boot menu waits for a key, in seconds.
const MenuTimeout = 2

// Config returns the GRUB script. The menu waits timeout seconds for a key; 0 boots immediately.
func Config(timeout int) []byte {
	var out bytes.Buffer
	var count []map[string]int // GRUB has no arithmetic
	for n := 1; n <= 9; n++ {
		count = append(count, map[string]int{"From": n, "To": min(n+1, 9)})
	}
	var fellBack []map[string]string
	for _, slot := range []string{SlotActive, SlotPassive} {
		for _, reason := range reasons {
			reason = slot + ":" + reason
			fellBack = append(fellBack,
				map[string]string{"Reason": reason, "Value": fmt.Sprintf("%-*s", widthFellBack, reason)})
		}
	}
	var again []map[string]string
	for _, entry := range resetSequence {
		if next, is := nextResetEntry(entry); is {
			again = append(again, map[string]string{"Entry": entry, "Next": fmt.Sprintf("%-*s", widthNextEntry, next)})
		}
	}
	t := template.Must(template.New("grub.cfg").Parse(script))
	if err := t.Execute(&out, map[string]any{
		"Timeout": timeout, "DefaultMaxTries": DefaultMaxTries, "GoodTries": GoodTries, "Count": count,
		"FellBack": fellBack, "ResetAgain": again,
		"BlankID":        strings.Repeat(" ", widthID),
		"BlankGood":      strings.Repeat(" ", widthGood),
		"BlankNextEntry": strings.Repeat(" ", widthNextEntry),
		"BlankFellBack":  strings.Repeat(" ", widthFellBack),
		"Digits":         strings.Repeat("[0-9a-f]", widthID), // GRUB's lexer would parse {64} as a block
	}); err != nil {
		panic(fmt.Sprintf("grub.cfg: %v", err)) // the template is embedded
	}
	return out.Bytes()
}

// MediumConfig returns the GRUB script for installation media. It boots the local disk if an installation is complete.
func MediumConfig() []byte { return []byte(mediumScript) }

//go:embed medium.cfg
var mediumScript string
