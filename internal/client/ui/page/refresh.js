// Renews the page every two seconds, as a reload would. Focus, scroll position, what is selected and what was typed
// stay.
"use strict";

const pause = 2000;

// turnInto makes one node like another. What differs is changed in place, so that the focus stays where it is. A row
// that is about something else by now is a new one: nobody is to press a button that changes its meaning under their
// hand.
function turnInto(old, next) {
	if (old.nodeName !== next.nodeName || old.id !== next.id) {
		old.replaceWith(next);
		return;
	}
	if (old.nodeType !== Node.ELEMENT_NODE) {
		if (old.data !== next.data) old.data = next.data;
		return;
	}
	for (const {name} of [...old.attributes]) if (!next.hasAttribute(name)) old.removeAttribute(name);
	for (const {name, value} of next.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
	const olds = [...old.childNodes], nexts = [...next.childNodes];
	nexts.forEach((node, i) => i < olds.length ? turnInto(olds[i], node) : old.append(node));
	olds.slice(nexts.length).forEach((node) => node.remove());
}

async function renew() {
	try {
		if (!document.hidden) {
			const answer = await fetch(location.href);
			if (!answer.ok && answer.status !== 404) throw new Error(answer.statusText);
			const next = new DOMParser().parseFromString(await answer.text(), "text/html");
			document.title = next.title;
			turnInto(document.body, next.body);
		}
	} catch {
		const gone = document.getElementById("gone");
		gone.textContent = "This page is old: muster ui does not run any more. Type it again, and open the link that it prints.";
		gone.hidden = false;
	}
	setTimeout(renew, pause);
}

setTimeout(renew, pause);
