// Adds what needs a script: copy buttons, a box that selects all rows, and line breaks between the parts of names.
async function copy(code) {
  // Browsers offer the clipboard only over TLS and on localhost.
  try {
    await navigator.clipboard.writeText(code.textContent);
    return true;
  } catch {
    getSelection().selectAllChildren(code);
    return document.execCommand("copy");
  }
}

function addCopyButtons(place) {
  for (const code of place.querySelectorAll("pre > code")) {
    const [frame, button] = ["div", "button"].map((name) => document.createElement(name));
    const label = () => (button.textContent = "Copy");
    frame.className = "copy";
    button.type = "button";
    button.ariaLive = "polite";
    button.addEventListener("click", async () => {
      button.textContent = (await copy(code)) ? "Copied" : "Selected";
      setTimeout(label, 2000);
    });
    label();
    code.parentNode.replaceWith(frame);
    frame.append(code.parentNode, button);
  }
}
addCopyButtons(document);

for (const cell of document.querySelectorAll("thead .select")) {
  const boxes = [...cell.closest("table").querySelectorAll("tbody .select input")];
  const all = Object.assign(document.createElement("input"), { type: "checkbox", ariaLabel: "Select all" });
  all.addEventListener("change", () => boxes.forEach((box) => (box.checked = all.checked)));
  cell.append(all);
}
for (const element of document.querySelectorAll("h1, tbody th, .name, .list a")) {
  const [walker, texts] = [document.createTreeWalker(element, NodeFilter.SHOW_TEXT), []];
  while (walker.nextNode()) texts.push(walker.currentNode);
  for (const text of texts) {
    const parts = text.data.split(/(?<=[/:@+_])(?=\w)/);
    if (parts.length > 1) text.replaceWith(...parts.flatMap((part) => [document.createElement("wbr"), part]).slice(1));
  }
}
