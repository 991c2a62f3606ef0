// Saving with a way back: shows the changes while one types, follows an address that moves, and counts down.
// Without it, the changes are shown on a page of their own, and the new address is a link.

const TYPING_PAUSE_MS = 250;
const FIELD_GAP_PX = 32;
const POLL_MS = 1000;
const SILENT_AFTER_MS = 1500;
// A reload would cancel the user's navigation. After this long, that was a download or has been stopped.
const LEFT_WITHIN_MS = 20000;

const pause = (ms) => new Promise((done) => setTimeout(done, ms));

// Resolves with the state of the trial; with {} if the answer is something else, and with null if there is none.
async function ask(url) {
  try {
    const response = await fetch(url, {
      headers: {Accept: "application/json"}, cache: "no-store", redirect: "manual", signal: AbortSignal.timeout(SILENT_AFTER_MS),
    });
    return await response.json().catch(() => ({}));
  } catch {
    return null;
  }
}

// The answer to a request that removes its own address never arrives. If one does, it replaces this page first.
async function follow(probeUrl, newUrl) {
  for (let silent = 0; silent < 2;) {
    silent = await ask(probeUrl) ? 0 : silent + 1;
    if (!silent) await pause(POLL_MS / 4);
  }
  location.assign(newUrl);
}

// ---- before saving ----

const preview = document.querySelector("[data-preview]");
if (preview) {
  const form = preview.closest("form");
  const save = form.querySelector("[data-save]");
  const content = () => String(new URLSearchParams(new FormData(form)));
  let seen = null;
  let timer;

  const show = async () => {
    const typed = content();
    let html = "";
    try {
      const response = await fetch(form.getAttribute("action"), {
        method: "POST", body: new URLSearchParams(`${typed}&action=preview`), redirect: "error",
      });
      if (response.headers.has("X-HSMX-Preview")) html = (await response.text()).trim();
    } catch {
      // Save then shows the changes on a page of their own.
    }
    if (typed !== content()) return showSoon();
    preview.innerHTML = html;
    preview.removeAttribute("aria-busy");
    seen = html ? typed : null;
    const field = document.activeElement;
    const covered = field.getBoundingClientRect().bottom + FIELD_GAP_PX - preview.getBoundingClientRect().top;
    if (html && field.matches("input, select, textarea") && covered > 0) scrollBy(0, covered);
  };

  const showSoon = () => {
    preview.setAttribute("aria-busy", "true");
    clearTimeout(timer);
    timer = setTimeout(show, TYPING_PAUSE_MS);
  };

  form.addEventListener("input", showSoon);
  save.addEventListener("click", () => { save.value = seen === content() ? "apply" : "review"; });
}

document.addEventListener("submit", ({target, submitter}) => {
  const move = submitter?.value === "apply" && target.querySelector("[data-continue-at]");
  if (!move) return;
  submitter.setAttribute("aria-busy", "true");
  follow(move.dataset.probe, move.dataset.continueAt);
});

// ---- after saving ----

const banner = document.querySelector("[data-trial]");
if (banner) {
  const {trial, url, back} = banner.dataset;
  let end = performance.now() + 1000 * Number(banner.dataset.trialLeft);
  let leaving = false;
  let leftAt = -Infinity;
  let typed = Boolean(document.querySelector("form [data-focus]"));
  const left = () => Math.max(0, (end - performance.now()) / 1000);

  addEventListener("beforeunload", () => { leftAt = performance.now(); });
  document.addEventListener("input", () => { typed = true; });
  // Loading the page again would lose what is typed, so only the new page's messages take the banner's place.
  const showOutcome = async (request, isUndone) => {
    const response = await request.catch(() => null);
    const page = new DOMParser().parseFromString(await response?.text() ?? "", "text/html");
    const notes = [...page.querySelectorAll(response?.ok ? "[data-flash], [data-reverted]" : "[data-hsmx] [role=alert]")];
    if (!notes.length) return false;
    if (isUndone && response.ok) notes.at(-1).lastElementChild.append(` ${banner.dataset.outdated}`);
    banner.replaceWith(...notes);
    notes[0].scrollIntoView({block: "nearest"});  // the banner was in sight wherever the page was scrolled to
    return true;
  };

  document.addEventListener("submit", async (event) => {
    const {target, submitter} = event;
    const undoes = submitter?.hasAttribute("data-undo");
    leaving = true;
    if (back && undoes) return follow(url, back);
    if (!typed || !banner.contains(target)) return;
    event.preventDefault();
    if (undoes) target.action = submitter.formAction;
    const request = fetch(target.action, {method: "POST", body: new URLSearchParams(new FormData(target))});
    if (!await showOutcome(request, undoes)) target.submit();  // the browser shows what went wrong, such as a login
  });
  setInterval(() => {
    banner.querySelector("[data-seconds]").firstChild.data = Math.floor(left());
    banner.querySelector("progress").value = left();
  }, 200);

  for (let silent = 0; !leaving;) {
    await pause(POLL_MS);
    const state = await ask(url);
    silent = state ? 0 : silent + 1;
    if (leaving) break;
    if (performance.now() - leftAt < LEFT_WITHIN_MS) continue;
    if (state?.unconfirmed?.revision === Number(trial)) {
      end = performance.now() + 1000 * state.unconfirmed.left_s;
    } else if (state && "unconfirmed" in state) {
      // Somebody has decided, or the time is up.
      if (!typed) location.assign(banner.querySelector("[name=next]")?.value || location.pathname + location.search);
      else if (!state.reverted || !await showOutcome(fetch(banner.querySelector(".hsmx-hint a").href), true)) banner.remove();
      break;
    } else if (back && silent >= 2 && !left()) {
      location.assign(back);
      break;
    }
  }
}
