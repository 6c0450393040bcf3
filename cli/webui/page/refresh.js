// Refreshes the page every two seconds, and preserves the focus, scroll position, selection and form input.
"use strict";

const refreshInterval = 2000;

const matches = (a, b) => a && b && a.nodeName === b.nodeName && a.id === b.id;

// patch updates a DOM node in place to match next, which preserves the focus. An element whose ID has changed is
// replaced instead, so that a focused button never starts to act on a different row.
function patch(old, next) {
	if (!matches(old, next)) {
		old.replaceWith(next);
		return;
	}
	if (old.nodeType !== Node.ELEMENT_NODE) {
		if (old.data !== next.data) old.data = next.data;
		return;
	}
	for (const {name} of [...old.attributes]) if (!next.hasAttribute(name)) old.removeAttribute(name);
	for (const {name, value} of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
	patchChildren(old, [...next.childNodes]);
}

// patchChildren pairs the children from both ends, so that a notice or row that comes or goes does not displace those
// after it.
function patchChildren(parent, nexts) {
	const olds = [...parent.childNodes];
	while (matches(olds[0], nexts[0])) patch(olds.shift(), nexts.shift());
	let tail = null;
	while (matches(olds.at(-1), nexts.at(-1))) {
		tail = olds.pop();
		patch(tail, nexts.pop());
	}
	nexts.forEach((node, i) => i < olds.length ? patch(olds[i], node) : parent.insertBefore(node, tail));
	olds.slice(nexts.length).forEach((node) => node.remove());
}

async function refresh() {
	try {
		if (!document.hidden) {
			const response = await fetch(location.href);
			if (!response.ok && response.status !== 404) throw new Error(response.statusText);
			const next = new DOMParser().parseFromString(await response.text(), "text/html");
			document.title = next.title;
			patch(document.body, next.body);
		}
	} catch {
		const disconnected = document.getElementById("disconnected");
		disconnected.textContent = "This page is out of date because muster ui has stopped. Run it again, and open the link that it prints.";
		disconnected.hidden = false;
	}
	setTimeout(refresh, refreshInterval);
}

setTimeout(refresh, refreshInterval);
