// Keeps the cluster pages current, opens dialogs, fetches the other gateway's addresses.
// Everything works without it, by links, forms and reload.
"use strict";

(() => {
  const root = document.querySelector("[data-hsmx]");
  if (!root) return;

  // A poll costs about 1.1 kB of headers, and an idle page may use 1 MB an hour. After news it looks again sooner.
  const IDLE_MS = 5000;
  const BUSY_MS = 1000;
  const FIGURES_MS = 120000;
  // The page doesn't reload this long after a form is sent, because a reload would discard the answer.
  const ANSWERED_WITHIN_MS = 60000;
  // The agent gives up on a failover sooner than this.
  const MOVED_WITHIN_MS = 25000;
  // A reload would cancel the user's navigation. After this long, that was a download or has been stopped.
  const LEFT_WITHIN_MS = 20000;
  // After requests have failed for this long, the page withdraws its verdict.
  const OUTDATED_MS = 15000;
  const banner = root.querySelector("[data-banner]");
  // A form that is shown again holds what was typed before.
  let typed = Boolean(root.querySelector("form [data-focus]"));
  let pressed = -Infinity;
  let leftAt = -Infinity;

  addEventListener("beforeunload", () => { leftAt = performance.now(); });
  addEventListener("pagehide", () => { leftAt = -Infinity; });  // the Back button may bring this page back
  root.addEventListener("input", () => { typed = true; });
  root.addEventListener("submit", (event) => { if (!event.defaultPrevented) pressed = performance.now(); });

  const isAwaited = () => performance.now() - pressed < ANSWERED_WITHIN_MS;
  const isLeaving = () => performance.now() - leftAt < LEFT_WITHIN_MS;
  const sleep = (ms) => new Promise((done) => setTimeout(done, ms));
  const make = (tag, properties) => Object.assign(document.createElement(tag), properties);

  // ---- light or dark: many layouts declare no color-scheme, or a wrong one, so the colour of their text decides ----

  function measure(colour) {
    const probe = make("span", {hidden: true});
    probe.style.color = `lab(from ${colour} l 0 0 / alpha)`;  // from any notation
    const [lightness, , , opacity = 1] = getComputedStyle(root.appendChild(probe)).color.match(/[\d.e-]+/g).map(Number);
    probe.remove();
    return {lightness, opacity};
  }

  // Light layouts have text as pale as #888.
  const hasLightText = (node) => measure(getComputedStyle(node).color).lightness > 58;

  let layoutColour;

  function matchLayout() {
    const {color} = getComputedStyle(root.parentElement);
    if (color === layoutColour) return;
    layoutColour = color;
    // The panel's own colours have the last word, because the host may have set --hsmx-ink or --hsmx-card.
    for (const node of [root.parentElement, root]) root.dataset.scheme = hasLightText(node) ? "dark" : "light";
    const card = measure("var(--hsmx-card, transparent)");
    if (card.opacity > .5) root.dataset.scheme = card.lightness > 50 ? "light" : "dark";
  }

  if (CSS.supports("color", "lab(from red l a b)")) {
    matchLayout();
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", matchLayout);
    setInterval(matchLayout, BUSY_MS);  // no event tells of a layout's own switch
  }

  // ---- a double click sends a form once: the browser would show only the second answer ----

  let sentBy = null;
  const allowAgain = () => { sentBy = null; };
  root.addEventListener("input", allowAgain);
  addEventListener("pagehide", allowAgain);
  window.navigation?.addEventListener("navigateerror", allowAgain);  // the Stop button
  root.addEventListener("submit", (event) => {
    if (event.target.method !== "post") return;
    if (sentBy && sentBy === event.submitter && performance.now() - pressed < LEFT_WITHIN_MS) {
      event.preventDefault();
      event.stopPropagation();
    }
    sentBy = event.submitter;
  }, {capture: true});
  // The second click may also hit a button of the dialog or page that the first one has opened.
  root.addEventListener("click", (event) => { if (event.detail > 1 && event.target.closest("button")) event.preventDefault(); });

  function say(text, signInUrl) {
    if (banner.dataset.said === text) return;
    banner.textContent = banner.dataset.said = text;
    if (signInUrl) banner.append(make("a", {href: signInUrl, textContent: root.dataset.signIn}));
    banner.hidden = !text;
  }

  // ---- changing a page in place: nodes stay, and with them selection, focus and a press that has begun ----

  function setText(node, text) {
    const old = node.data;
    let start = 0;
    let end = 0;
    if (old === text) return;
    while (start < old.length && old[start] === text[start]) start++;
    while (end < Math.min(old.length, text.length) - start && old.at(-1 - end) === text.at(-1 - end)) end++;
    node.replaceData(start, old.length - start - end, text.slice(start, text.length - end));
  }

  // Nodes are reused only if this key matches, so a link or form never changes its target during a click.
  function identity(node) {
    const key = node.getAttribute && ["id", "data-key", "href", "action"].map((name) => node.getAttribute(name)).find(Boolean);
    return `${node.nodeName} ${key || ""}`;
  }

  function patch(node, wanted) {
    if (node.nodeType !== Node.ELEMENT_NODE) return setText(node, wanted.data);
    for (const {name} of [...node.attributes]) if (name !== "open" && !wanted.hasAttribute(name)) node.removeAttribute(name);
    for (const {name, value} of wanted.attributes) if (node.getAttribute(name) !== value) node.setAttribute(name, value);
    return patchChildren(node, wanted);
  }

  function patchChildren(parent, wanted) {
    const unused = [...parent.childNodes];
    const same = unused.length === wanted.childNodes.length && unused.every((node, at) => identity(node) === identity(wanted.childNodes[at]));
    // If the structure changes, blanks are made anew: matching them would push elements out of their places.
    const isBlank = (node) => !same && node.nodeType === Node.TEXT_NODE && !node.data.trim();
    const children = [...wanted.childNodes].map((child) => {
      const at = isBlank(child) ? -1 : unused.findIndex((node) => !isBlank(node) && identity(node) === identity(child));
      if (at < 0) return child;
      const [node] = unused.splice(at, 1);
      patch(node, child);
      return node;
    });
    unused.forEach((node) => node.remove());
    children.forEach((child, at) => {
      if (parent.childNodes[at] !== child) parent.insertBefore(child, parent.childNodes[at] || null);
    });
  }

  // Nothing moves between the start and the end of a press.
  let released = Promise.resolve();
  root.addEventListener("pointerdown", () => {
    const ended = (name) => new Promise((done) => addEventListener(name, () => setTimeout(done, 50), {once: true}));
    released = Promise.race([ended("pointerup"), ended("pointercancel"), sleep(3000)]);
  });

  // A host's own templates may lack these texts.
  const texts = root.querySelector("[data-silent]")?.dataset ?? {silent: root.dataset.lost, refused: root.dataset.signedOut};
  const headline = () => root.querySelector("[data-title], [data-part=headline] h1")?.textContent.trim();
  const [firstTitle, firstHeadline] = [document.title, headline()];
  const isOutdated = () => root.classList.contains("hsmx-outdated");

  // A hidden tab doesn't ask, so its title has no verdict.
  function retitle() {
    const text = document.hidden ? texts.neutralTitle ?? location.host : headline();
    if (firstHeadline && text) document.title = firstTitle.replace(firstHeadline, () => text);
  }

  async function show(changes) {
    await released;
    for (const [place, html] of changes) {
      const template = document.createElement("template");
      template.innerHTML = html;
      localise(template.content);
      patchChildren(place, template.content);
    }
    retitle();
    tick();
    announce();
  }

  const announced = () => new Map([...root.querySelectorAll("[data-announce]")].map((node) => [node.dataset.announce, node]));
  let heard = announced();

  function announce() {
    const present = announced();
    const news = [...present].filter(([key]) => !heard.has(key)).map(([, node]) => node.textContent.trim());
    if (news.length) root.querySelector("[data-announcer]").replaceChildren(news.join(" "));
    heard = present;
  }

  // ---- times ----

  // As duration() in text/status.py.
  function duration(seconds) {
    if (seconds < 1) return root.dataset.moment;
    const [days, hours, minutes, rest] = [seconds / 86400, seconds / 3600 % 24, seconds / 60 % 60, seconds % 60].map(Math.floor);
    const units = [[days, days === 1 ? root.dataset.day : root.dataset.days.replace("2", days)],
      [hours, `${hours} h`], [minutes, `${minutes} min`], [rest, `${rest} s`]];
    const first = units.findIndex(([count]) => count);
    return units.slice(first, first + 2).filter(([count]) => count).map(([, text]) => text).join(" ");
  }

  const started = new WeakMap();

  function tick() {
    for (const node of root.querySelectorAll("[data-age], [data-left]")) {
      const told = node.dataset.age ?? node.dataset.left;
      if (started.get(node)?.told !== told) started.set(node, {told, at: performance.now()});
      const passed = (performance.now() - started.get(node).at) / 1000;
      const seconds = "age" in node.dataset ? Number(told) + passed : Math.ceil(Number(told) - passed);
      const over = seconds <= 0 && node.closest("[data-over]");
      if (over) over.textContent = over.dataset.over;
      else setText(node.firstChild, duration(seconds));
    }
  }

  // The server writes times in the zone of the cookie. Only the very first page has to be corrected.
  const locale = root.lang === "en" ? "en-GB" : root.lang || undefined;
  const DATE = {year: "numeric", month: "short", day: "numeric"};
  const TIME = {hour: "2-digit", minute: "2-digit", hourCycle: "h23"};
  const STYLES = {
    datetime: {...DATE, ...TIME, timeZoneName: "short"}, seconds: {...DATE, ...TIME, second: "2-digit", timeZoneName: "short"},
    date: DATE, day: {month: "short", day: "numeric"}, weekday: {weekday: "long"}, time: TIME,
    clock: {...TIME, second: "2-digit", fractionalSecondDigits: 3},
  };

  // Returns whether a time was in another zone.
  function localise(place) {
    let corrected = false;
    for (const node of place.querySelectorAll("time[data-style]")) {
      const when = new Date(node.dateTime);
      const offset = (Date.parse(`${node.dateTime.slice(0, -6)}Z`) - when) / 60000;
      if (Number.isNaN(offset) || offset === -when.getTimezoneOffset()) continue;
      node.textContent = when.toLocaleString(locale, STYLES[node.dataset.style]);
      corrected = true;
    }
    return corrected;
  }

  const zone = `hsmx_zone=${Intl.DateTimeFormat().resolvedOptions().timeZone}`;
  const hasZone = () => document.cookie.split("; ").includes(zone);
  const hadZone = hasZone();
  document.cookie = `${zone}; path=${root.dataset.indexUrl}; max-age=31536000; samesite=lax`;
  // Only the server can redraw a time axis. A page that answers a form, or has a message, is not fetched again.
  if (localise(root) && !hadZone && hasZone() && "repeatable" in root.dataset) location.reload();
  tick();
  setInterval(() => document.hidden || isOutdated() || tick(), 500);

  // ---- old news: the next answer patches all of this away ----

  function outdateDrawing(drawing, time) {
    drawing.setAttribute("aria-label", headline());
    drawing.querySelectorAll("title, .hsmx-dot, .hsmx-dot-sign, .hsmx-d-vip").forEach((node) => node.remove());
    drawing.querySelectorAll(".hsmx-line").forEach((line) => line.setAttribute("class", "hsmx-line hsmx-line-unknown"));
    drawing.querySelectorAll(".hsmx-d-role").forEach((role, at) => {
      const isHere = at === 0;
      role.parentNode.setAttribute("class", "hsmx-box hsmx-box-unknown");
      role.textContent = (isHere ? texts.noAnswer : texts.unknown) ?? "?";
      role.nextElementSibling?.replaceChildren(isHere && texts.since ? texts.since.replace("{time}", time) : "");
    });
  }

  function outdate(text, since) {
    const place = root.querySelector("[data-part=headline]");
    if (!place) return;
    const time = since.toLocaleString(locale, {weekday: "short", ...TIME});
    const heading = make("h1", {className: "hsmx-headline"});
    heading.dataset.announce = "outdated";
    heading.append(make("span", {className: "hsmx-lamp hsmx-bad"}), make("span", {textContent: text.replace("{time}", time)}));
    place.replaceChildren(heading, make("p", {className: "hsmx-lead", textContent: texts.old}));
    if (texts.peerPage) place.append(make("a", {className: "hsmx-button hsmx-primary", href: texts.peerPage, textContent: texts.openPeer}));
    root.querySelectorAll(".hsmx-diagram").forEach((drawing) => outdateDrawing(drawing, time));
    root.classList.add("hsmx-outdated");
    seen = "";
    retitle();
    announce();
  }

  // The settings may name only the other gateway's address on the sync cable, which no browser reaches.
  async function findPeerPage() {
    const response = await fetch(texts.peerPorts, {headers: {Accept: "application/json"}, redirect: "error"});
    texts.peerPage = (await response.json()).page || texts.peerPage;
  }

  // A simulated pair has both gateways on one host.
  if (texts.peerPorts && new URL(texts.peerPage, location).hostname !== location.hostname) findPeerPage().catch(() => {});

  // ---- status ----

  const inside = root.querySelector("[data-inside]");
  let seen = root.dataset.version || root.dataset.page;
  let figuresAt = performance.now() + FIGURES_MS;
  let failures = 0;
  let answeredAt = new Date();
  let outdating = null;

  // Returns the news, {} if there is none, {lost} without an answer, and {signedOut} for a refusal or a login page.
  async function ask(query, timeout) {
    try {
      const response = await fetch(`${root.dataset.statusUrl}?${query}`, {
        redirect: "manual", referrerPolicy: "no-referrer", signal: AbortSignal.timeout(timeout),
      });
      if (response.status === 204) return {};
      const body = await response.text();  // one that is late or cut short is no answer, and no logout
      const news = response.headers.get("Content-Type")?.includes("json") ? JSON.parse(body) : {};
      if (news.page) return news;
      const isBusy = response.status >= 500 || [408, 429].includes(response.status);
      return isBusy || (news.error && response.status !== 403) ? {lost: true} : {signedOut: true};
    } catch {
      return {lost: true};
    }
  }

  const isElsewhere = (news) => Boolean(root.dataset.node && news.node && news.node !== root.dataset.node);

  function goTo(address) {
    if (isLeaving()) seen = "";  // if the page stays after all, the same news comes again
    else location.assign(address);
  }

  // Returns whether it is worth looking again soon.
  async function refresh() {
    if (isAwaited()) {
      outdating ??= setTimeout(() => outdate(texts.refused, answeredAt), OUTDATED_MS);
      return false;
    }
    const due = inside && (inside.open || performance.now() > figuresAt);
    const askedAt = performance.now();
    const news = await ask(`seen=${seen}${due ? `&figures=${inside.open ? "all" : ""}` : ""}`, 5000);
    await released;
    const here = root.dataset.page;
    failures = news.lost ? failures + 1 : 0;
    if (news.lost || news.signedOut || isElsewhere(news)) {
      const text = news.lost ? texts.silent : texts.refused;
      outdating ??= setTimeout(() => outdate(text, answeredAt), askedAt + OUTDATED_MS - performance.now());
    } else {
      clearTimeout(outdating);
      outdating = null;
      answeredAt = new Date();
    }
    if (isAwaited()) return false;
    if (news.lost) {
      if (failures > 1) say(root.dataset.lost);
      return failures < OUTDATED_MS / BUSY_MS;
    }
    if (news.signedOut) {
      say(root.dataset.signedOut, root.dataset.indexUrl);
      return false;
    }
    const reloaded = root.querySelector(".hsmx-pages [aria-current]")?.href || root.dataset.indexUrl;
    if (isElsewhere(news)) {  // the virtual IP has moved: this page was made by the other gateway
      if (typed) say(root.dataset.moved);
      else goTo(reloaded);
      return false;
    }
    say("");
    if (!news.page) return false;
    if (isOutdated() && !news.parts?.headline && news.page === here) return true;  // only figures, asked for earlier
    root.classList.remove("hsmx-outdated");
    const changed = news.version !== seen;
    seen = news.version;
    figuresAt = performance.now() + (changed ? 2 * IDLE_MS : FIGURES_MS);
    if (here === "pairing") {
      if (news.paired) goTo(root.dataset.indexUrl);
    } else if (news.page !== here && news.page !== "absent") {
      if (!typed) goTo(reloaded);
    } else if (here !== "unformed") {
      await show(Object.entries(news.parts).flatMap(
        ([name, html]) => [...root.querySelectorAll(`[data-part="${name}"]`)].map((place) => [place, html])));
    }
    if (news.active && news.active !== root.dataset.active) {
      if (root.dataset.active) root.querySelectorAll("[data-flash]").forEach((node) => node.remove());  // no longer true
      root.dataset.active = news.active;
    }
    if (changed) root.dispatchEvent(new CustomEvent("hsmx:changed", {bubbles: true}));
    return changed;
  }

  async function keepRefreshing() {
    let wake;
    // The clock of a sleeping computer may stand still: fetch the ages again.
    document.addEventListener("visibilitychange", () => { if (!document.hidden) { seen = ""; wake(); } });
    document.addEventListener("visibilitychange", () => { if (document.hidden || isOutdated()) retitle(); });
    retitle();
    inside?.addEventListener("toggle", () => wake());
    for (let pause = BUSY_MS; ;) {
      await new Promise((done) => { wake = done; setTimeout(done, pause); });
      pause = !document.hidden && await refresh() ? BUSY_MS : Math.min(IDLE_MS, 2 * pause);
    }
  }

  if (["formed", "unformed", "absent", "pairing"].includes(root.dataset.page)) keepRefreshing();

  // ---- an action that moves the virtual IP: if this page came through it, the answer never arrives ----

  async function watchMove(form) {
    const next = new URL(form.dataset.moves || root.dataset.indexUrl, location.href);
    next.searchParams.set("moved_from", form.elements.active.value);
    let sentAt;
    for (const end = performance.now() + MOVED_WITHIN_MS; performance.now() < end;) {
      await sleep(BUSY_MS / 2);
      sentAt ??= leftAt;  // the form's own navigation is the one to cancel
      const news = await ask(`seen=${seen}`, 2000);
      if (isElsewhere(news)) break;
      if (news.signedOut) {
        window.stop();
        form.closest("dialog")?.close();
        outdate(texts.refused, answeredAt);
        banner.classList.add("hsmx-ok");
        return say(root.dataset.movedAway, next);
      }
    }
    while (leftAt !== sentAt && isLeaving()) await sleep(BUSY_MS);
    return location.assign(next);
  }

  root.addEventListener("submit", (event) => {
    const form = event.target;
    if (!("moves" in form.dataset) || !form.elements.active?.value) return;
    if (form.elements.watched && isAwaited() && form.querySelector("[aria-busy]")) return event.preventDefault();
    form.append(make("input", {type: "hidden", name: "watched", value: "1"}));
    event.submitter?.setAttribute("aria-busy", "true");
    watchMove(form);
  });

  const url = new URL(location.href);
  if (url.searchParams.has("moved_from")) {  // a reload must not confirm it again
    url.searchParams.delete("moved_from");
    history.replaceState(null, "", url);
  }

  // ---- what is under way ----

  async function live(place) {
    const running = place.querySelector("[data-running]");
    while (place.querySelector("[data-running]")) {
      await sleep(BUSY_MS);
      if (document.hidden) continue;
      try {
        const response = await fetch(place.dataset.live, {redirect: "error", signal: AbortSignal.timeout(10000)});
        if (!response.ok) throw new Error(response.status);
        await show([[place, await response.text()]]);
        say("");
      } catch {
        say(root.dataset.lost);
      }
    }
    while (isLeaving()) await sleep(BUSY_MS);
    if (running && place.hasAttribute("data-reload") && !isAwaited()) location.reload();  // what can be done has changed
  }

  root.querySelectorAll("[data-live]").forEach(live);

  // ---- dialogs ----

  root.addEventListener("click", (event) => {
    const opener = event.target.closest("[data-dialog]");
    const dialog = opener && document.getElementById(opener.dataset.dialog);
    if (dialog && dialog.showModal && !event.ctrlKey && !event.metaKey) {
      event.preventDefault();
      dialog.showModal();
      dialog.querySelector("[data-close]")?.focus();  // a second Enter must not confirm
      return;
    }
    const closer = event.target.closest("[data-close]");
    if (closer && closer.closest("dialog")) {
      event.preventDefault();
      closer.closest("dialog").close();
    }
  });

  // ---- addresses ----

  const form = root.querySelector("form[data-ports]");
  const own = new Map(form ? JSON.parse(form.dataset.ports).map((port) => [port.name, port.addresses]) : []);

  // Returns a port's only address, or else its only IPv4 address; empty if the choice is ambiguous.
  const only = (addresses) => {
    const one = addresses.length === 1 ? addresses : addresses.filter((address) => !address.includes(":"));
    return one.length === 1 ? one[0] : "";
  };

  root.addEventListener("change", (event) => {
    if (!event.target.matches("[data-end-port]")) return;
    const address = event.target.closest(".hsmx-end").querySelector("input");
    const addresses = own.get(event.target.value) || [];
    const ours = [...own.values()].flat();
    if (only(addresses) && (!address.value || ours.includes(address.value))) address.value = only(addresses);
  });

  function note(text, kind = "warn", symbol = "!") {
    const line = make("p", {className: `hsmx-note hsmx-${kind}`});
    const sign = make("span", {className: "hsmx-sign", textContent: symbol});
    sign.setAttribute("aria-hidden", "true");
    line.append(sign, make("span", {textContent: text}));
    return line;
  }

  function offer(select, ports) {
    const offered = new Set([...select.options].map((option) => option.value));
    for (const {name} of ports) if (!offered.has(name)) select.add(new Option(name, name));
  }

  // The address of this column, by port: the other gateway's is to be in its subnet.
  function beside() {
    const ends = [...root.querySelectorAll("[data-link] .hsmx-end:first-child")];
    return new URLSearchParams(ends.map((end) => [end.querySelector("select").value, end.querySelector("input").value]));
  }

  function fill(answer) {
    const notes = [];
    for (const link of root.querySelectorAll("[data-link]")) {
      const [mine, other] = link.querySelectorAll(".hsmx-end");
      const name = mine.querySelector("select").value;
      if (other) offer(other.querySelector("select"), answer.ports);
      if (!name || !other) continue;
      if (answer.matched[name]) {
        other.querySelector("select").value = name;
        const address = other.querySelector("input");
        address.value = answer.matched[name];
        address.classList.add("hsmx-fetched");
        address.dispatchEvent(new Event("input", {bubbles: true}));  // as if typed: the save bar shows the change
      } else {
        notes.push(note(answer.unmatched[name] || name));
      }
    }
    if (root.querySelector(".hsmx-fetched")) notes.unshift(note(root.dataset.filled, "ok", "✓"));
    return notes;
  }

  const fetchButton = root.querySelector("[data-fetch]");
  fetchButton?.addEventListener("click", async (event) => {
    event.preventDefault();
    const place = root.querySelector("[data-fetched]");
    fetchButton.setAttribute("aria-busy", "true");
    try {
      const response = await fetch(`${fetchButton.dataset.fetch}?${beside()}`, {headers: {Accept: "application/json"}});
      const answer = await response.json();
      const {message, remedy} = answer.error || {};
      place.replaceChildren(...(answer.error ? [note(`${message} ${remedy}`)] : fill(answer)));
    } catch {
      place.replaceChildren(note(root.dataset.lost));
    } finally {
      fetchButton.removeAttribute("aria-busy");
    }
  });

  // ---- small things ----

  // One tick for all rows of a list; without JavaScript each is ticked separately.
  root.querySelectorAll("[data-tick-all]").forEach((line) => {
    const all = line.querySelector("input");
    const boxes = [...line.closest("form").querySelectorAll("input[name=id]")];
    line.hidden = !boxes.length;
    all.addEventListener("change", () => boxes.forEach((box) => { box.checked = all.checked; }));
    line.closest("form").addEventListener("change", () => { all.checked = boxes.every((box) => box.checked); });
  });

  // ---- the answer to a form: a page that opens further down takes its messages along ----

  const result = root.querySelector("[data-focus]");
  if (result?.offsetParent) {
    const messages = [...root.querySelectorAll("[data-flash], [data-reverted]")];
    const fieldError = "marksFields" in result.dataset && root.querySelector(".hsmx-messages > .hsmx-bad")?.parentNode;
    result.before(...messages);
    result.focus();
    (fieldError || messages[0])?.scrollIntoView({block: "nearest"});
  }
})();
