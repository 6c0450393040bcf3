package server

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"
	utilerrors "k8s.io/apimachinery/pkg/util/errors"
	genericapiserver "k8s.io/apiserver/pkg/server"
	"k8s.io/client-go/rest"
	cliflag "k8s.io/component-base/cli/flag"
	logsapi "k8s.io/component-base/logs/api/v1"
	"k8s.io/kubernetes/cmd/kube-apiserver/app"
	"k8s.io/kubernetes/cmd/kube-apiserver/app/options"

	"github.com/muster-edge/muster/e2e/k3slab/front"
)

func init() {
	// Three components of one process each apply their logging configuration.
	logsapi.ReapplyHandling = logsapi.ReapplyHandlingIgnoreUnchanged
}

// runAPIServer runs kube-apiserver on the listener, serving the supervisor's paths ahead of its authentication. It
// avoids upstream's cobra command, which installs signal handlers: a second command doing so panics.
func (s *server) runAPIServer(ctx context.Context, listener *front.Listener, early *earlyServer) error {
	run := options.NewServerRunOptions()
	if err := parseInto(run.Flags(), s.apiServerArgs(), s.options.List("kube-apiserver-arg")); err != nil {
		return fmt.Errorf("kube-apiserver: %w", err)
	}
	port, err := strconv.Atoi(s.port)
	if err != nil {
		return fmt.Errorf("kube-apiserver: %w", err)
	}
	run.SecureServing.Listener = listener
	run.SecureServing.BindPort = port
	if err := run.GenericServerRunOptions.ComponentGlobalsRegistry.Set(); err != nil {
		return fmt.Errorf("kube-apiserver: %w", err)
	}
	rest.SetDefaultWarningHandler(rest.NoWarnings{})
	completed, err := run.Complete(ctx)
	if err != nil {
		return fmt.Errorf("kube-apiserver: %w", err)
	}
	if errs := completed.Validate(); len(errs) > 0 {
		return fmt.Errorf("kube-apiserver: %w", utilerrors.NewAggregate(errs))
	}
	// From here new connections wait, for about two seconds. Building the server makes loopback connections, which
	// would reject the early server's certificate.
	listener.HandOver()
	config, err := app.NewConfig(completed)
	if err != nil {
		return fmt.Errorf("kube-apiserver: %w", err)
	}
	generic := &config.Aggregator.GenericConfig.Config
	chain := generic.BuildHandlerChainFunc
	generic.BuildHandlerChainFunc = func(h http.Handler, c *genericapiserver.Config) http.Handler {
		return s.supervisor.Wrap(chain(h, c))
	}
	built, err := config.Complete()
	if err != nil {
		return fmt.Errorf("kube-apiserver: %w", err)
	}
	servers, err := app.CreateServerChain(built)
	if err != nil {
		return fmt.Errorf("kube-apiserver: %w", err)
	}
	prepared, err := servers.PrepareRun()
	if err != nil {
		return fmt.Errorf("kube-apiserver: %w", err)
	}
	early.close()
	if err := prepared.Run(ctx); err != nil && ctx.Err() == nil {
		return fmt.Errorf("kube-apiserver: %w", err)
	}
	return endOf(ctx, errors.New("kube-apiserver ended by itself"))
}

func (s *server) apiServerArgs() []string {
	tls := s.credentials.tls
	return append(s.store.APIServerArgs(), []string{
		"--advertise-address=" + s.advertise,
		"--allow-privileged=true",
		"--anonymous-auth=false",
		"--authorization-mode=Node,RBAC",
		"--api-audiences=https://kubernetes.default.svc.cluster.local,k3s",
		"--cert-dir=" + tls("temporary-certs"),
		"--client-ca-file=" + tls("client-ca.crt"),
		"--enable-admission-plugins=NodeRestriction",
		"--enable-aggregator-routing=true",
		"--enable-bootstrap-token-auth=true",
		"--kubelet-certificate-authority=" + tls("server-ca.crt"),
		"--kubelet-client-certificate=" + tls("client-kube-apiserver.crt"),
		"--kubelet-client-key=" + tls("client-kube-apiserver.key"),
		"--kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname",
		"--profiling=false",
		"--proxy-client-cert-file=" + tls("client-auth-proxy.crt"),
		"--proxy-client-key-file=" + tls("client-auth-proxy.key"),
		"--requestheader-allowed-names=system:auth-proxy",
		"--requestheader-client-ca-file=" + tls("request-header-ca.crt"),
		"--requestheader-extra-headers-prefix=X-Remote-Extra-",
		"--requestheader-group-headers=X-Remote-Group",
		"--requestheader-username-headers=X-Remote-User",
		"--service-account-issuer=https://kubernetes.default.svc.cluster.local",
		"--service-account-key-file=" + tls("service.key"),
		"--service-account-signing-key-file=" + tls("service.key"),
		"--service-cluster-ip-range=" + s.serviceCIDR,
		"--storage-backend=etcd3",
		"--tls-cert-file=" + tls("serving-kube-apiserver.crt"),
		"--tls-private-key-file=" + tls("serving-kube-apiserver.key"),
	}...)
}

// parseInto parses our arguments, merged with the user's, into a component's flags.
func parseInto(sets cliflag.NamedFlagSets, ours, users []string) error {
	all := pflag.NewFlagSet("", pflag.ContinueOnError)
	for _, set := range sets.FlagSets {
		all.AddFlagSet(set)
	}
	return all.Parse(mergeArgs(ours, users))
}

// mergeArgs follows K3s's pkg/util/args.go. The user may name a flag with or without its dashes. The user's values of a
// flag add up, and replace ours, unless the first is written as NAME+=VALUE (append) or NAME-=VALUE (prepend).
func mergeArgs(ours, users []string) []string {
	args := slices.Clone(ours)
	isSeen := map[string]bool{}
	for _, arg := range users {
		key, value, hasValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		if !hasValue {
			value = "true"
		}
		name := strings.TrimRight(key, "+-")
		prefix := "--" + name + "="
		if key == name && !isSeen[name] {
			args = slices.DeleteFunc(args, func(our string) bool { return strings.HasPrefix(our, prefix) })
		}
		isSeen[name] = true
		if strings.HasSuffix(key, "-") {
			args = slices.Insert(args, 0, prefix+value)
		} else {
			args = append(args, prefix+value)
		}
	}
	return args
}
