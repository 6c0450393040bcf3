// Package ui is the page on which people see and steer a site in a browser: `muster ui`.
//
// The page is served where the person sits, on the loopback, and asks the site through the node API, as the command
// line does. So a site opens no port for it, and no request leaves the laptop but to the site.
//
// It is there for the hour in which a site does not work. Every question has a deadline, and until an answer comes the
// page shows what was last known, and since when it is old. All pages are HTML that this package makes; a script of
// some lines renews them, and without it a link does.
//
// A browser on this page may do what the operator may. So the page lets only the browser in that has the code from the
// terminal, and refuses every request of another origin.
package ui
