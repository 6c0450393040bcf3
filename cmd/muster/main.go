// Command muster turns identical machines into a Kubernetes site.
package main

import (
	"os"

	"github.com/muster-edge/muster/cli"
)

func main() {
	os.Exit(cli.Main(os.Args[1:]))
}
