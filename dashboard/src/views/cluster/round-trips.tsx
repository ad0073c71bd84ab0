// The round trip between each pair of regions. Letters head the columns, because names can be long.

import { linkWords, type Region, type RegionLink, type Topology } from "../../words/regions.ts";

function Cell({ link }: { link: RegionLink | undefined }) {
  if (!link) return <td />;
  const tone = { up: "", broken: "warn-text", unknown: "muted" }[link.state];
  return <td class={`right num ${tone}`}>{linkWords(link)}</td>;
}

export function RoundTrips({ topology: { regions, links } }: { topology: Topology }) {
  const row = (from: Region): (RegionLink | undefined)[] => {
    const own = links.filter(({ ends }) => ends.includes(from));
    return regions.map((to) => (to === from ? undefined : own.find(({ ends }) => ends.includes(to))));
  };
  return (
    <div class="round-trips">
      <div class="scroll flat" tabIndex={0} role="region" aria-label="Round trips">
        <table>
          <thead>
            <tr>
              <th scope="col">Round trip</th>
              {regions.map(({ name, letter }) => (
                <th key={name} scope="col" class="right" title={name} aria-label={name}>
                  <span class="letter">{letter}</span>
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {regions.map((from) => (
              <tr key={from.name} data-from={from.name}>
                <th scope="row">
                  <span class="row-name">
                    <span class="letter" aria-hidden="true">
                      {from.letter}
                    </span>
                    <span class="break">{from.name}</span>
                    {from.leader !== null && (
                      <span class="star" role="img" title="global leader" aria-label="global leader">
                        ★
                      </span>
                    )}
                  </span>
                </th>
                {row(from).map((link, i) => (
                  <Cell key={i} link={link} />
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {links.some(({ state }) => state === "unknown") && (
        <p class="note">A dash or a dotted line means that neither region reported the link.</p>
      )}
    </div>
  );
}
