// Places in the picture of the cluster. It is 520 units wide, and flatter where the screen is low.

export const WIDTH = 520;
export const RADIUS = 39;
export const TIMER_RADIUS = RADIUS + 6;
/** The center of each node, by its id. */
export const places = new Map();

/** Spreads the nodes over the whole height, whatever their number. */
export function arrange(ids, height) {
  const angle = (at) => (2 * Math.PI * at) / ids.length;
  const depth = (at) => 1 - Math.cos(angle(at));
  const deepest = depth(Math.floor(ids.length / 2));
  places.clear();
  ids.forEach((id, at) => {
    const y = deepest ? 68 + ((height - 138) * depth(at)) / deepest : height / 2;
    places.set(id, { x: WIDTH / 2 + 198 * Math.sin(angle(at)), y });
  });
}

/** A point between the rims of two nodes, `aside` to the right of their link. */
export function along(from, to, part, aside = 0) {
  const [a, b] = [places.get(from), places.get(to)];
  const length = Math.hypot(b.x - a.x, b.y - a.y);
  const [dx, dy] = [(b.x - a.x) / length, (b.y - a.y) / length];
  const rim = TIMER_RADIUS + 7;
  const way = rim + part * (length - 2 * rim);
  return { x: a.x + dx * way - dy * aside, y: a.y + dy * way + dx * aside };
}

/** The ends of a line from a point to the rim of a node. */
export function lineTo(id, x1, y1) {
  const { x, y } = places.get(id);
  const part = 1 - (RADIUS + 4) / Math.hypot(x - x1, y - y1);
  return { x1, y1, x2: x1 + (x - x1) * part, y2: y1 + (y - y1) * part };
}

/** A path around some nodes, `distance` from their centers. The ids must be in the order of the ring. */
export function outline(ids, distance) {
  const centers = ids.filter((id) => places.has(id)).map((id) => places.get(id));
  // A single node gets a second center beside its own.
  if (centers.length === 1) centers.push({ x: centers[0].x + 0.1, y: centers[0].y });
  const sides = centers.map((a, at) => {
    const b = centers[(at + 1) % centers.length];
    const scale = distance / Math.hypot(b.x - a.x, b.y - a.y);
    return [a, b].map(({ x, y }) => `${x + (b.y - a.y) * scale} ${y - (b.x - a.x) * scale}`);
  });
  const parts = sides.map(([start, end]) => `A ${distance} ${distance} 0 0 1 ${start} L ${end}`);
  return sides.length > 0 ? `M ${sides.at(-1)[1]} ${parts.join(" ")}` : "";
}

export const translate = ({ x, y }) => `translate(${x.toFixed(1)} ${y.toFixed(1)})`;
