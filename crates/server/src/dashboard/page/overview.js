// The first view: health in words, members, plots, and the leaders over time.

import { session } from "./api.js";
import { originOf, sources } from "./cluster.js";
import { clock, count, duration, millis, number, size } from "./format.js";
import { Plots, colorOf } from "./plots.js";
import { Command, html } from "./ui.js";

export function Overview({ status, health }) {
  if (!health) return null;
  const { level, headline, detail, findings, members } = health;
  const figure = (name, value, note) =>
    html`<div class="card figure">
      <span class="muted">${name}</span><b>${value}</b><span class="muted">${note}</span>
    </div>`;
  return html`<section class="card stack verdict ${level}">
      <div><h1 aria-live="polite">${headline}</h1><p class="muted">${detail}</p></div>
      ${findings.map(
        ({ text, advice, commands = [] }) => html`<div class="finding">
        <p><b>${text}</b> ${advice}</p>
        ${commands.map((text) => html`<${Command} text=${text} />`)}
      </div>`,
      )}
    </section>
    <div class="figures">
      ${figure("Keys", number(status.keys))}
      ${figure("Revision", number(status.revision), `history from ${number(Math.max(1, status.compacted))}`)}
      ${figure("Size", size(status.bytes), status.quota < 2 ** 60 && `of ${size(status.quota)}`)}
    </div>
    <${Members} members=${members} own=${members.find(({ id }) => id === status.id)} />
    <${Plots} members=${members} />
    <${Leaders} members=${members} />`;
}

function Members({ members, own }) {
  const isAsked = (member) => sources.get(originOf(member))?.pending && !sources.get(originOf(member)).error;
  const silent = members.filter((member) => member.up && !member.report && !member.witness && !isAsked(member));
  const address = own && originOf(own);
  const row = ({ name, id, up, behind, role, lag, report, urls }) => html`<tr>
    <td><b class="dot ${up ? (behind ? "warn" : "good") : "bad"}" title=${id}>${name}</b></td>
    <td><span class="badge ${up ? role : "bad"}">${up ? role : "unreachable"}</span></td>
    <td>${lag === null || !up ? "–" : count(lag, "entry", "entries")}</td>
    <td>${report ? (report.syncMillis ? millis(report.syncMillis) : "idle") : "–"}</td>
    <td class="wide">${report ? duration(report.past.uptime) : "–"}</td>
    <td class="wide">${report?.version ?? "–"}</td>
    <td class="wide mono muted">${urls.join(" ")}</td>
  </tr>`;
  return html`<section class="card flush members">
    <table>
      <thead><tr>
        ${["Member", "Role", "Lag", "Disk sync"].map((name) => html`<th>${name}</th>`)}
        ${["Up for", "Version", "Address"].map((name) => html`<th class="wide">${name}</th>`)}
      </tr></thead>
      <tbody>${members.map(row)}</tbody>
    </table>
    ${
      silent.length > 0 &&
      html`<p class="item muted">
      This browser gets no report from ${silent.map(({ name }) => name).join(", ")}, so some figures are missing.${" "}
      ${address && address !== location.origin &&
        html`Try <a href="${address}/dashboard/">the member's own address</a>.`}
    </p>`
    }
  </section>`;
}

function Leaders({ members }) {
  // The member that has run longest has seen most.
  const led = [...sources.values()].filter(({ report }) => report?.leader);
  const source = led.sort((a, b) => a.started - b.started)[0] ?? sources.get(session.origin);
  if (!source?.report) return null;
  const { leaders, uptime } = source.report.past;
  const spans = leaders.map(({ second, term, name }, place) => ({
    name,
    time: source.started + second,
    seconds: (leaders[place + 1]?.second ?? uptime) - second,
    text: name ? `${name}, term ${term}` : "No leader",
    background: name ? colorOf(members.findIndex((member) => member.name === name)) : "var(--bad)",
  }));
  const day = (time) => new Date(time * 1000).toLocaleDateString("en-GB", { day: "numeric", month: "short" });
  return html`<section class="card stack leaders">
    <h2>Leaders <span class="muted">in the last ${duration(uptime - (leaders[0]?.second ?? 0))}</span></h2>
    <div class="timeline" aria-hidden="true">
      ${spans.map(({ name, text, seconds, background }) =>
        html`<span title=${text} style=${{ flexGrow: String(seconds + 1), background }}>${name}</span>`)}
    </div>
    <ul>
      ${spans.toReversed().map(
        ({ time, text, seconds }) => html`<li class="row">
        <span class="muted">${day(time)} ${clock(time)}</span><span class="grow">${text}</span>
          <span class="muted">${duration(seconds)}</span>
      </li>`,
      )}
    </ul>
  </section>`;
}
