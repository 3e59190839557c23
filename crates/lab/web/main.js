// Loads the module, opens the run that the address names, and draws the parts of the page.

import { drawCallouts } from "./callouts.js";
import { drawConsole, drawStory, setUpConsole } from "./console.js";
import { drawControls, drawLayout, setUpControls } from "./controls.js";
import { $, h, showDialog } from "./dom.js";
import { compile } from "./engine.js";
import { drawGuide } from "./guide.js";
import { drawInspector } from "./inspector.js";
import { drawLogs, setUpLogs } from "./logs.js";
import { drawMachines } from "./machines.js";
import { Player } from "./player.js";
import { openPractice } from "./practice.js";
import { drawMotion, drawRing, drawVerdict, setUpRing } from "./ring.js";
import { drawTallies } from "./tallies.js";
import { openTour } from "./tour.js";

const SLOW_PARTS = [
  drawLayout,
  drawRing,
  drawVerdict,
  drawTallies,
  drawMachines,
  drawLogs,
  drawInspector,
  drawStory,
  drawConsole,
];
let drawn = [];

function draw(player) {
  const inputs = [player.state, player.selection, player.showsAll];
  if (inputs.some((input, place) => input !== drawn[place])) {
    drawn = inputs;
    for (const part of SLOW_PARTS) part(player);
  }
  for (const part of [drawMotion, drawCallouts, drawControls, drawGuide]) part(player);
}

function openAddress(player) {
  $("dialog").close();
  const link = location.hash;
  try {
    const [, practice] = link.match(/^#practice=(\d{1,9})$/) ?? [];
    if (practice) openPractice(player, Number(practice));
    else if (link === "" || link === "#intro") openTour(player);
    else player.open(link);
  } catch (error) {
    if (!player.timeline) openTour(player);
    showDialog(
      "This link cannot be opened",
      h("p", {}, `${error.message}.`),
      h("p", {}, "Check that the complete link was copied:"),
      h("pre", {}, link),
    );
  }
}

async function load(name) {
  const response = await fetch(name);
  if (!response.ok) throw new Error(`the server returned HTTP ${response.status} for ${name}`);
  return response;
}

/** Tells the service worker the files of the page. Browsers allow one on HTTPS and on loopback only. */
async function keepOffline() {
  await navigator.serviceWorker.register("offline.js");
  const files = performance.getEntriesByType("resource").map(({ name }) => name);
  (await navigator.serviceWorker.ready).active.postMessage([location.pathname, ...new Set(files)]);
}

try {
  const [module, sources] = await Promise.all([
    load("lab.wasm.gz").then(compile),
    load("sources.json").then((response) => response.json()),
  ]);
  const player = new Player(module, sources, draw);
  for (const setUp of [setUpRing, setUpLogs, setUpControls, setUpConsole]) setUp(player);
  openAddress(player);
  addEventListener("hashchange", () => openAddress(player));
  performance.mark("ready");
  keepOffline().catch((error) => console.info("Offline caching is unavailable.", error));
} catch (error) {
  $("guide").textContent =
    `The laboratory cannot start: ${error.message}. Check that all its files are served and that your browser is up to date.`;
}
