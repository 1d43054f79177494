// Keeps the page of the nodes up to date. Without it, the page has a link for that.
const PAUSE = 2000;
const live = document.getElementById("live");
const button = document.createElement("button");
let running = true;
let before = amounts(live);

button.textContent = "Pause";
button.addEventListener("click", () => {
  running = !running;
  button.textContent = running ? "Pause" : "Continue";
});
document.getElementById("refresh").replaceChildren(button);

// The bytes of each transfer so far, and when they were read.
function amounts(place) {
  const cells = [...place.querySelectorAll("[data-bytes]")];
  return { at: performance.now(), bytes: new Map(cells.map((cell) => [cell.id, Number(cell.dataset.bytes)])) };
}

function speed(bytes) {
  const units = ["B", "KiB", "MiB", "GiB"];
  const unit = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return `${(bytes / 1024 ** unit).toFixed(unit ? 1 : 0)} ${units[unit]}/s`;
}

async function refresh() {
  if (running && !document.hidden && !live.contains(document.activeElement)) {
    try {
      const answer = await fetch(location.href, { headers: { accept: "text/html" } });
      const page = new DOMParser().parseFromString(await answer.text(), "text/html");
      const fresh = page.getElementById("live");
      if (answer.ok && fresh) {
        const now = amounts(fresh);
        for (const [id, bytes] of now.bytes) {
          const passed = (now.at - before.at) / 1000;
          const moved = bytes - (before.bytes.get(id) ?? bytes);
          fresh.querySelector(`#${CSS.escape(id)}`).append(`, ${speed(moved / passed)}`);
        }
        before = now;
        live.replaceChildren(...fresh.childNodes);
        addCopyButtons(live);
      }
    } catch {
      // The node does not answer; the next try may succeed.
    }
  }
  setTimeout(refresh, PAUSE);
}
setTimeout(refresh, PAUSE);
