package login

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/internal/durable"
)

// contextName names a site's context, cluster and user in the user's kubeconfig.
func contextName(site string) string { return "muster-" + site }

// workingKubeconfig returns a site's kubeconfig after listing the nodes with it, as kubectl would.
func workingKubeconfig(ctx context.Context, site string) (string, error) {
	text, err := cmdutil.SiteKubeconfig(ctx, site)
	if err != nil {
		return "", err
	}
	config, err := clientcmd.RESTConfigFromKubeConfig([]byte(text))
	if err != nil {
		return "", err
	}
	client, err := rest.HTTPClientFor(config)
	if err != nil {
		return "", err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, config.Host+"/api/v1/nodes?limit=1", nil)
	if err != nil {
		return "", err
	}
	response, err := client.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("list the nodes: status %d", response.StatusCode)
	}
	return text, nil
}

// addContext copies the cluster and the user of a site's kubeconfig into the user's, and makes them current. It refuses
// to replace or hide entries that it has not written.
func addContext(out io.Writer, site, kubeconfig string) error {
	source, err := clientcmd.Load([]byte(kubeconfig))
	if err != nil {
		return err
	}
	name := contextName(site)
	paths := clientcmd.NewDefaultPathOptions()
	merged, err := paths.GetStartingConfig()
	if err != nil {
		return err
	}
	isTaken := merged.Contexts[name] != nil || merged.Clusters[name] != nil || merged.AuthInfos[name] != nil
	if isTaken && !isOwnUser(merged.AuthInfos[name]) {
		return cmdutil.RefusedError(fmt.Errorf("your kubeconfig already uses the name %s; rename that entry, and "+
			"repeat the command", name))
	}
	file := paths.GetDefaultFilename() // the first that exists, which takes precedence
	config, err := clientcmd.LoadFromFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		config, err = clientcmdapi.NewConfig(), os.MkdirAll(filepath.Dir(file), 0o700)
	}
	if err != nil {
		return err
	}
	from := source.Contexts[source.CurrentContext]
	config.Clusters[name] = source.Clusters[from.Cluster]
	config.AuthInfos[name] = source.AuthInfos[from.AuthInfo]
	if config.Contexts[name] == nil { // otherwise keep its namespace
		config.Contexts[name] = &clientcmdapi.Context{Cluster: name, AuthInfo: name}
	}
	config.CurrentContext = name
	if err := saveKubeconfig(file, config); err != nil {
		return err
	}
	_, err = fmt.Fprintf(out, "Added the context %s to %s, and made it current.\n", name, file)
	return err
}

// RemoveContext removes what [Login.Connect] has added to the user's kubeconfig, if anything.
func RemoveContext(site string) error {
	name := contextName(site)
	file := clientcmd.NewDefaultPathOptions().GetDefaultFilename()
	config, err := clientcmd.LoadFromFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil || !isOwnUser(config.AuthInfos[name]) {
		return err
	}
	delete(config.Contexts, name)
	delete(config.Clusters, name)
	delete(config.AuthInfos, name)
	if config.CurrentContext == name {
		config.CurrentContext = ""
	}
	return saveKubeconfig(file, config)
}

func isOwnUser(user *clientcmdapi.AuthInfo) bool {
	return user != nil && user.Exec != nil && slices.Contains(user.Exec.Args, cmdutil.CredentialCommand)
}

// saveKubeconfig replaces a file, or the target of a link. [clientcmd.ModifyConfig] truncates it first, so a full disk
// would cost the user the credentials of other clusters.
func saveKubeconfig(file string, config *clientcmdapi.Config) error {
	text, err := clientcmd.Write(*config)
	if err != nil {
		return err
	}
	if target, err := filepath.EvalSymlinks(file); err == nil {
		file = target
	}
	if info, err := os.Stat(file); err == nil && !info.Mode().IsRegular() { // KUBECONFIG=/dev/null
		return fmt.Errorf("the kubeconfig %s is not a regular file", file)
	}
	return durable.WriteFile(file, text, 0o600)
}
