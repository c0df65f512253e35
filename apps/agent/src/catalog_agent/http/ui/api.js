// Requests to the agent's HTTP API, and hooks that keep their results current.

const { useEffect, useState } = preactHooks;

const WAIT_SECONDS = 10; // of a blocking query
const ANSWER_SECONDS = 4; // after this further time the data counts as outdated
const TIMEOUT_SECONDS = 15; // and after this the request is given up
const RETRY_MS = 1000;
const PAUSE_MS = 200; // between the starts of two queries, so that a busy cluster is not flooded

/** The access token. It stays in this tab, and is only sent as a header. */
export const token = {
  get: () => sessionStorage.getItem("token") ?? "",
  set: (secret) => sessionStorage.setItem("token", secret),
};

/** Returns "?a=b" for the parameters that have a value. */
export function query(parameters) {
  const given = Object.entries(parameters).filter(([, value]) => (value ?? "") !== "");
  return given.length ? `?${new URLSearchParams(given)}` : "";
}

/** Returns the view and its parameters, which are kept in the address: #/services?name=web. */
export function route() {
  const [path, parameters] = location.hash.slice(2).split("?");
  return { ...Object.fromEntries(new URLSearchParams(parameters)), view: path || "cluster" };
}

export const url = (path, parameters) =>
  new URL(`../v1/${path}${query({ dc: route().dc, ...parameters })}`, location.href).href;

/** Returns `data` (null if it does not exist) and `headers`; errors of the API have a `status`. */
export async function request(path, parameters = {}, { signal, ...options } = {}) {
  const seconds = TIMEOUT_SECONDS + (parameters.wait ? WAIT_SECONDS : 0);
  let response, text;
  try {
    response = await fetch(url(path, parameters), {
      ...options,
      cache: "no-store",
      headers: token.get() ? { "X-Consul-Token": token.get() } : {},
      signal: AbortSignal.any([AbortSignal.timeout(seconds * 1000), ...(signal ? [signal] : [])]),
    });
    text = await response.text();
  } catch {
    throw new Error("The agent is not responding.");
  }
  const { ok, status, headers } = response;
  if (status === 404) return { data: null, headers };
  if (!ok) throw Object.assign(new Error(text), { status });
  // The flags of a key have 64 bits, which a JavaScript number would round.
  return { data: JSON.parse(text.replace(/,"Flags":(\d+)/g, ',"Flags":"$1"')), headers };
}

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

async function follow(path, parameters, { every, signal }, update) {
  let position = {};
  while (!signal.aborted) {
    const pause = sleep(every ? every * 1000 : PAUSE_MS);
    const late = setTimeout(
      () => update({ error: new Error("The agent is taking too long to respond.") }),
      (ANSWER_SECONDS + (position.wait ? WAIT_SECONDS : 0)) * 1000,
    );
    try {
      const asked = request(path, { ...parameters, ...position }, { signal });
      const { data, headers } = await asked.finally(() => clearTimeout(late));
      update({ data, headers, error: null, received: Date.now() });
      const [index, hash] = ["Index", "ContentHash"].map((name) => headers.get(`X-Consul-${name}`));
      if (!every) position = { index, hash, wait: `${WAIT_SECONDS}s` };
      await pause;
    } catch (error) {
      const refused = error.status === 400 || error.status === 403;
      update(refused ? { error, data: undefined } : { error });
      position = {}; // a restarted agent may count from the beginning
      await sleep(refused ? WAIT_SECONDS * 1000 : RETRY_MS);
    }
  }
}

/** Returns the result of `read`, and renders again when the window has this event. */
export function useWindow(event, read) {
  const [, setCount] = useState(0);
  preactHooks.useLayoutEffect(() => {
    const changed = () => setCount((count) => count + 1);
    addEventListener(event, changed);
    return () => removeEventListener(event, changed);
  }, []);
  return read();
}

/**
 * Follows an endpoint with blocking queries, and returns { data, headers, error, received }.
 *
 * Browsers open only six connections to an agent. So hidden tabs pause, and secondary data is
 * fetched without blocking: `every` so many seconds, and whenever `after` changes.
 */
export function useLive(path, parameters = {}, { every, after } = {}) {
  const [state, setState] = useState({});
  const hidden = useWindow("visibilitychange", () => document.hidden);
  const subject = url(path, { ...parameters, limit: null });
  useEffect(() => {
    if (hidden) return;
    const controller = new AbortController();
    const { signal } = controller;
    follow(path, parameters, { every, signal }, (changes) => {
      if (signal.aborted) return;
      setState((old) => ({ ...(old.subject === subject && old), ...changes, subject }));
    });
    return () => controller.abort();
  }, [subject, parameters.limit, hidden, after]);
  return state.subject === subject ? state : {};
}
