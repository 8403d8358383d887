// Draws the seal as `node/console/quorum_svg.py` does, for proofs that the browser has checked itself.

const NAMESPACE = "http://www.w3.org/2000/svg";

function shape(name, attributes) {
  const made = document.createElementNS(NAMESPACE, name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  return made;
}

/** Returns a ring with an arc for each voter. Thick arcs have signed. The centre is full. */
export function ring(voters) {
  const svg = shape("svg", { viewBox: "0 0 24 24", "aria-hidden": "true" });
  const each = 360 / voters.length;
  const gap = Math.min(16, each / 2);
  const circle = { cx: 12, cy: 12, r: 9.2, pathLength: 360, "stroke-dasharray": `${each - gap} 360` };
  voters.forEach(({ signed }, at) => {
    const start = each * (at - 0.5) + gap / 2 - 90;
    const kind = signed ? "signed" : "unsigned";
    svg.append(shape("circle", { ...circle, class: kind, transform: `rotate(${start} 12 12)` }));
  });
  svg.append(shape("circle", { class: "checked", cx: 12, cy: 12, r: 3.1 }));
  return svg;
}
