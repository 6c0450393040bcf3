package ui

import (
	"os"
	"os/exec"
	"runtime"
)

// openBrowser opens a page where there is a desktop. Whoever has none, or no browser, has the URL in the terminal.
func openBrowser(url string) {
	var open *exec.Cmd
	switch runtime.GOOS {
	case "windows":
		open = exec.Command("rundll32", "url.dll,FileProtocolHandler", url)
	case "darwin":
		open = exec.Command("open", url)
	default:
		if os.Getenv("DISPLAY") == "" && os.Getenv("WAYLAND_DISPLAY") == "" {
			return // xdg-open would take this terminal for a text browser
		}
		open = exec.Command("xdg-open", url)
	}
	if open.Start() == nil {
		_ = open.Process.Release() // it may be the browser itself, which stays
	}
}
