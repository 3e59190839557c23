// A service worker: it answers from a copy of the page when the server cannot be reached.

const CACHE = `quorate-lab ${registration.scope}`;

addEventListener("install", () => skipWaiting());

addEventListener("message", (event) => {
  event.waitUntil(caches.open(CACHE).then((cache) => cache.addAll(event.data)));
});

addEventListener("fetch", (event) => {
  const copy = () => caches.match(event.request, { cacheName: CACHE, ignoreSearch: true });
  event.respondWith(fetch(event.request).catch(async () => (await copy()) ?? Response.error()));
});
