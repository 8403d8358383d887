// Draws the seal like `node/web/console/quorum_svg.py`, for proofs that the browser has verified.

const NAMESPACE = "http://www.w3.org/2000/svg";

function createShape(name, attributes) {
  const element = document.createElementNS(NAMESPACE, name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  return element;
}

/** Returns a ring with a filled centre and one arc per voter. Signers have thick arcs. */
export function ring(voters) {
  const svg = createShape("svg", { viewBox: "0 0 24 24", "aria-hidden": "true" });
  const arcDegrees = 360 / voters.length;
  const gap = Math.min(16, arcDegrees / 2);
  const circle = { cx: 12, cy: 12, r: 9.2, pathLength: 360, "stroke-dasharray": `${arcDegrees - gap} 360` };
  voters.forEach(({ signed }, index) => {
    const start = arcDegrees * (index - 0.5) + gap / 2 - 90;
    const cssClass = signed ? "signed" : "unsigned";
    svg.append(createShape("circle", { ...circle, class: cssClass, transform: `rotate(${start} 12 12)` }));
  });
  svg.append(createShape("circle", { class: "checked", cx: 12, cy: 12, r: 3.1 }));
  return svg;
}
