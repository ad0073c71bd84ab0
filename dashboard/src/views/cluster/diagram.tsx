// The regions on an ellipse, with a line for each link. Labels are HTML, so that text does not shrink with the
// drawing. The table of round trips has the same facts as text.

import { linkWords, type Region, type RegionLink, type Topology } from "../../words/regions.ts";

/** With more regions, the round trips would overlap, and only broken links get a mark. */
const TIMED_MAX = 4;
/** With more regions, the names would overlap, and letters stand for them. */
const NAMED_MAX = 6;

/** A position in percent of the diagram's width and height. */
interface Point {
  x: number;
  y: number;
}

/** Places `count` points clockwise, stretched to fill the diagram. */
function layout(count: number): Point[] {
  // Two regions form a row and four a rectangle. Otherwise the first is at the top.
  const start = count === 2 || count === 4 ? -0.5 : 0;
  const angles = Array.from({ length: count }, (_, i) => (2 * Math.PI * (i + start)) / count);
  const stretch = (values: number[]): number[] => {
    const [least, most] = [Math.min(...values), Math.max(...values)];
    return values.map((value) => (most - least < 0.01 ? 50 : (100 * (value - least)) / (most - least)));
  };
  const ys = stretch(angles.map((angle) => -Math.cos(angle)));
  return stretch(angles.map(Math.sin)).map((x, i) => ({ x, y: ys[i] ?? 0 }));
}

function at({ x, y }: Point): { left: string; top: string } {
  return { left: `${x}%`, top: `${y}%` };
}

/** Returns the place of a link's label: its middle, unless other links cross there. */
function labelPoint(a: Point, b: Point, count: number): Point {
  const isDiameter = count > 2 && Math.hypot(a.x + b.x - 100, a.y + b.y - 100) < 1;
  const share = isDiameter ? 0.32 : 0.5;
  return { x: a.x + (b.x - a.x) * share, y: a.y + (b.y - a.y) * share };
}

function Marker({ region, point, named }: { region: Region; point: Point; named: boolean }) {
  const { name, letter, lost, leader } = region;
  const tone = lost ? "lost" : leader === null ? "" : "leading";
  return (
    <span class={`marker ${tone}`} style={at(point)} title={name}>
      <span class="marker-name">{named ? name : letter}</span>
      {leader !== null && <span class="marker-note">★{named && " global leader"}</span>}
      {lost && <span class="marker-note">✕{named && " unreachable"}</span>}
    </span>
  );
}

function lineClass({ state, ends }: RegionLink): string {
  return state === "up" && ends.some(({ leader }) => leader !== null) ? "to-leader" : state;
}

export function RegionDiagram({ topology: { regions, links } }: { topology: Topology }) {
  const count = regions.length;
  const points = layout(count);
  const pointOf = (region: Region): Point => points[regions.indexOf(region)] as Point;
  const lines = links.map((link) => ({
    link,
    key: link.ends.map(({ name }) => name).join(" "),
    a: pointOf(link.ends[0]),
    b: pointOf(link.ends[1]),
  }));
  const [timed, named] = [count <= TIMED_MAX, count <= NAMED_MAX];
  const labeled = lines.filter(({ link: { state, ends } }) =>
    timed ? state !== "unknown" : state === "broken" && !ends.some(({ lost }) => lost),
  );

  return (
    <div
      class={`diagram ${named ? "named" : "lettered"} ${timed ? "timed" : ""} ${count === 2 ? "single-link" : ""}`}
      role="img"
      aria-label="The regions and their links, as in the table of round trips"
    >
      <div class="diagram-area">
        <svg aria-hidden="true">
          {lines.map(({ link, key, a, b }) => (
            <line
              key={key}
              class={lineClass(link)}
              x1={`${a.x}%`}
              y1={`${a.y}%`}
              x2={`${b.x}%`}
              y2={`${b.y}%`}
            />
          ))}
        </svg>
        {labeled.map(({ link, key, a, b }) => (
          <span key={key} class={`line-label ${link.state}`} style={at(labelPoint(a, b, count))}>
            {timed ? linkWords(link) : "✕"}
          </span>
        ))}
        {regions.map((region) => (
          <Marker key={region.name} region={region} point={pointOf(region)} named={named} />
        ))}
      </div>
    </div>
  );
}
