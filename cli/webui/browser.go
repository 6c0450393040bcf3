package webui

import (
	"os"
	"os/exec"
	"runtime"
)

// openBrowser opens url if there is a desktop. Failures are ignored, because the URL is also printed.
func openBrowser(url string) {
	var open *exec.Cmd
	switch runtime.GOOS {
	case "windows":
		open = exec.Command("rundll32", "url.dll,FileProtocolHandler", url)
	case "darwin":
		open = exec.Command("open", url)
	default:
		if os.Getenv("DISPLAY") == "" && os.Getenv("WAYLAND_DISPLAY") == "" {
			return // xdg-open would start a text browser in this terminal
		}
		open = exec.Command("xdg-open", url)
	}
	if open.Start() == nil {
		_ = open.Process.Release() // may be the browser itself, which keeps running
	}
}
