package grub

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"fmt"
	"strings"
	"text/template"
)

//go:embed common.cfg grub.cfg medium.cfg
var scripts embed.FS

// ConfigFile is the path of the script on COS_STATE, and of its fallback copy on COS_RECOVERY.
const ConfigFile = "grub2/grub.cfg"

// NextConfigFile is the path on COS_STATE of a script that has yet to boot the machine; see [Env.NextScript].
const NextConfigFile = "grub2/next.cfg"

// MenuTimeout is how long the boot menu waits for a key, in seconds.
const MenuTimeout = 2

// mediumTimeout is the MenuTimeout of installation media.
const mediumTimeout = 5

// Config returns the GRUB script. The menu waits timeout seconds for a key; 0 boots immediately.
func Config(timeout int) []byte {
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
	return WithScriptID(render("grub.cfg", map[string]any{
		"Timeout": timeout, "DefaultMaxTries": DefaultMaxTries, "GoodTries": GoodTries, "Count": count,
		"FellBack": fellBack, "ResetAgain": again, "NextConfigFile": NextConfigFile,
		"BlankScriptID":  strings.Repeat(" ", widthScriptID),
		"BlankID":        strings.Repeat(" ", widthID),
		"BlankGood":      strings.Repeat(" ", widthGood),
		"BlankNextEntry": strings.Repeat(" ", widthNextEntry),
		"BlankFellBack":  strings.Repeat(" ", widthFellBack),
		"Digits":         strings.Repeat("[0-9a-f]", widthID), // GRUB's lexer would parse {64} as a block
	}))
}

const scriptIDPrefix = "# ID "

// WithScriptID returns the script with a checksum as its last line.
func WithScriptID(script []byte) []byte {
	return fmt.Appendf(nil, "%s%s%.*x\n", script, scriptIDPrefix, widthScriptID/2, sha256.Sum256(script))
}

// ScriptID returns the checksum that [WithScriptID] has added, or "" if the script is damaged.
func ScriptID(script []byte) string {
	i := bytes.LastIndex(script, []byte(scriptIDPrefix))
	if i < 0 || !bytes.Equal(WithScriptID(script[:i]), script) {
		return ""
	}
	return string(bytes.TrimSpace(script[i+len(scriptIDPrefix):]))
}

// MediumConfig returns the GRUB script for installation media. It boots the local disk if an installation is complete.
func MediumConfig() []byte { return render("medium.cfg", map[string]any{"Timeout": mediumTimeout}) }

func render(name string, values map[string]any) []byte {
	values["PasswordFile"], values["User"] = PasswordFile, superuser
	var out bytes.Buffer
	if err := template.Must(template.ParseFS(scripts, name, "common.cfg")).Execute(&out, values); err != nil {
		panic(fmt.Sprintf("%s: %v", name, err)) // the templates are embedded
	}
	return out.Bytes()
}
