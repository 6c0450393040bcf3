// Package webui serves the web UI of `muster ui`, for monitoring and managing a site.
//
// The UI is served on the loopback interface of the user's machine and calls the node API, like the CLI. The site opens
// no port for it, and the UI contacts nothing but the site.
//
// The UI must stay usable during an outage. Every request has a deadline, and until a response arrives a page shows the
// last known state and its age. All pages are rendered on the server. A small script refreshes them, and a link does so
// without JavaScript.
//
// A browser session has all of the user's permissions. The UI therefore admits only the browser that presents the code
// from the terminal, and rejects all cross-origin requests.
package webui
