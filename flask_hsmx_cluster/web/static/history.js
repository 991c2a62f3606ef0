// Refreshes the strip of the status page, and offers printing. The pages work without this script.
(() => {
  "use strict";
  const PERIOD_MS = 300000;  // the strip moves in steps of 5 minutes
  // The other gateway's events arrive a moment after a change.
  const SETTLED_MS = 12000;

  for (const button of document.querySelectorAll("[data-print]")) {
    button.hidden = false;
    button.addEventListener("click", () => print());
  }

  const place = document.querySelector("[data-history]");
  if (!place) return;
  let version = "";
  let timer = setTimeout(refresh, PERIOD_MS);

  function later(ms, next = PERIOD_MS) {
    clearTimeout(timer);
    timer = setTimeout(() => refresh(next), ms);
  }

  function isInUse() {
    const selection = getSelection();
    return place.querySelector(":focus, :active") || (!selection.isCollapsed && selection.containsNode(place, true));
  }

  async function refresh(next = PERIOD_MS) {
    later(next);
    if (document.hidden) return;
    try {
      const headers = version ? {"If-None-Match": version} : {};
      const options = {headers, cache: "no-store", redirect: "error", signal: AbortSignal.timeout(10000)};
      const response = await fetch(place.dataset.history, options);
      const html = await response.text();
      if (response.status !== 200 || !response.headers.has("ETag") || !html.trim() || isInUse()) return;
      version = response.headers.get("ETag");
      place.innerHTML = html;
    } catch {
      // The status page reports a lost connection.
    }
  }

  document.addEventListener("hsmx:changed", () => later(500, SETTLED_MS), true);
  document.addEventListener("visibilitychange", () => later(0));
})();
