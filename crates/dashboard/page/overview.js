// The first view: health in words, what clients do to it, members, events and plots.

import { callerName, perSecond, rates, watcherCounts } from "./clients.js";
import { cluster } from "./cluster.js";
import { Events, useEvents } from "./events.js";
import { count, duration, memberList, millis, number, size } from "./format.js";
import { withNotices } from "./health.js";
import { Plots } from "./plots.js";
import { TOP, useFeed } from "./reports.js";
import { Command, html, link } from "./ui.js";

export function Overview({ status, health }) {
  const members = status.members.toSorted((a, b) => a.name.localeCompare(b.name));
  const [tops, events] = [useFeed(TOP, members), useEvents(members)];
  // The past stays on the page when no member answers any more.
  return html`${health && html`<${Verdict} ...${withNotices(health, tops.current.flatMap(({ notices }) => notices))} />
      ${health.warnings.map((warning) => html`<${SecurityWarning} ...${warning} />`)}
      <${Figures} status=${status} tops=${tops} />
      <${Members} members=${health.members} />`}
    <${Plots} members=${members} />
    <${Events} reports=${events} />`;
}

const Verdict = ({ level, headline, detail, findings }) => html`<section class="card stack verdict ${level}">
  <div><h1 aria-live="polite">${headline}</h1><p class="muted">${detail}</p></div>
  ${findings.map(
    ({ text, advice, more, commands = [] }) => html`<div class="finding">
    <p><b>${text}</b> ${advice} ${more && html`<a href=${link(more.view, more.query)}>${more.text}</a>`}</p>
    ${commands.map((text) => html`<${Command} text=${text} />`)}
  </div>`,
  )}
</section>`;

const SecurityWarning = ({ text, advice, details }) => html`<section class="card stack security warn">
  <p><b>${text}</b> ${advice}</p>
  ${details.map((detail) => html`<p class="muted">${detail}</p>`)}
</section>`;

const Figure = ({ name, value, note, view, level = "" }) =>
  html`<a class="card figure ${level}" href=${view && link(view)}>
    <span class="muted">${name}</span><b>${value}</b><span class="muted">${note}</span>
  </a>`;

function Figures({ status, tops }) {
  const limit = status.quota < 2 ** 60 ? `${size(status.quota)} limit, ` : "";
  const history = Math.round((100 * (status.historyBytes ?? 0)) / status.bytes);
  return html`<div class="figures">
    <${Figure} name="Keys" view="keys" value=${number(status.keys)}
      note="at revision ${number(status.revision)}" />
    <${Figure} name="Database size" view="space" value=${size(status.bytes)} note="${limit}${history}% history" />
    ${tops.current.length > 0 && html`<${ClientFigures} ...${tops} />`}
  </div>`;
}

function ClientFigures({ reports, current, missing }) {
  const now = Date.now() / 1000;
  const [busiest] = rates(current, "callers", ["reads", "writes"], ["readBytes", "writeBytes"]);
  const { watchers, lagging } = watcherCounts(current);
  const latest = (list) => Math.max(...current.flatMap((top) => top[list].map(({ time }) => time + top.skew)));
  const ago = (time) => (time > 0 ? `${duration(now - time)} ago` : "none");
  return html`<${LastBackup} reports=${reports} current=${current} missing=${missing} />
    <${Figure} name="Busiest client" view="clients" value=${busiest ? perSecond(busiest.calls) : "none"}
      note=${busiest && callerName(busiest.caller)} />
    <${Figure} name="Watchers" view="clients" value=${number(watchers)} level=${lagging > 0 ? "warn" : ""}
      note=${lagging > 0 ? count(lagging, "lagging stream") : watchers > 0 && "none lagging"} />
    <${Figure} name="Last failed request" view="clients" value=${ago(latest("failed"))}
      level=${now - latest("failed") < 60 ? "warn" : ""} note="last slow request: ${ago(latest("slow"))}" />`;
}

function LastBackup({ reports, current, missing }) {
  const hasProblem = current.some(({ backupProblem }) => backupProblem);
  // A member that has not heard of the problem yet still reports the continuous backup.
  const [newest] = reports
    .filter(({ lastBackup }) => lastBackup && !(hasProblem && lastBackup.continuous))
    .map(({ lastBackup, skew }) => ({ ...lastBackup, age: Date.now() / 1000 - lastBackup.time - skew }))
    .sort((a, b) => a.age - b.age);
  const unasked = missing.filter((name) => !reports.some(({ member }) => member.name === name));
  function note() {
    if (hasProblem) return "continuous backup is unhealthy";
    if (newest?.continuous) return "continuous backup";
    if (unasked.length > 0) return `no data from ${memberList(unasked)}`;
    return newest && "snapshot sent to a client";
  }
  const absent = hasProblem ? "unknown" : "none";
  return html`<${Figure} name="Last backup" value=${newest ? `${duration(newest.age)} ago` : absent}
    level=${hasProblem ? "warn" : ""} note=${note()} />`;
}

function Members({ members }) {
  const silent = members.filter((member) => member.up && cluster.silent.has(member.id));
  const row = ({ name, id, up, level, role, lag, syncMillis, disk, uptime, report, urls }) => html`<tr>
    <td><b class="dot ${level}" title=${id}>${name}</b></td>
    <td><span class="badge ${up ? role : "bad"}">${up ? role : "unreachable"}</span></td>
    <td>${lag === null || !up ? "–" : count(lag, "entry", "entries")}</td>
    <td>${syncMillis ? millis(syncMillis) : "–"}</td>
    <td class="wide">${disk ? `${size(disk.freeBytes)} of ${size(disk.totalBytes)}` : "–"}</td>
    <td class="wide">${uptime ? duration(Math.round(uptime)) : "–"}</td>
    <td class="wide">${report?.version ?? "–"}</td>
    <td class="wide mono muted">${urls.join(" ")}</td>
  </tr>`;
  return html`<section class="card flush members">
    <table>
      <thead><tr>
        ${["Member", "Role", "Lag", "Disk sync"].map((name) => html`<th>${name}</th>`)}
        ${["Free disk space", "Uptime", "Version", "Client URLs"].map((name) => html`<th class="wide">${name}</th>`)}
      </tr></thead>
      <tbody>${members.map(row)}</tbody>
    </table>
    ${silent.map(({ id, name }) => html`<p class="item muted">
      Failed to fetch the status of member "${name}": ${cluster.silent.get(id)}
    </p>`)}
  </section>`;
}
