// Relates problems and events to their causes, so that one fault reads as one fault.

const CRASH_REPORT_MS = 5000; // a leader that has to stop reports it to its successor in this time
const HTTP_FAILURE = /^(.*HTTP check (?:failed|warns)[^:]*): (\w+ \S+): (\d{3}[^:]*): (.+)$/;

/** Returns the problems in groups: one for each link, node or service that is at fault. */
export function faults({ problems, services }) {
  function subject({ node, peer, service, cause }) {
    if (peer) return `link ${[node, peer].sort()}`;
    if (!service) return `node ${node}`;
    // The cause explains one instance; further ones may fail for other reasons.
    const summary = services.find((entry) => entry.name === service);
    const failed = summary?.critical + summary?.warning === 1 && cause.match(/: (node .+) failed$/);
    return failed ? failed[1] : `service ${service}`;
  }
  const groups = new Map();
  for (const problem of problems) {
    const key = subject(problem);
    groups.set(key, [...(groups.get(key) ?? []), problem]);
  }
  return [...groups.values()];
}

/** Returns a cause as its main part and its details: the answer of a service comes first. */
export function splitCause(cause) {
  const [, check, request, status, answer] = cause.match(HTTP_FAILURE) ?? [];
  return answer ? [answer, `${check.replace(/times$/, "times in a row")}; ${request} returned ${status}`] : [cause, ""];
}

/** Returns an event with the context that it needs in a list of events. */
export function inContext(event, events) {
  const { kind, text, cause, service, service_id, node } = event;
  if (service && service_id === service)
    return { ...event, text: `${service} on ${node}${text.slice(service.length)}` };
  const previous = kind === "raft" && cause.match(/^the previous leader was (.+)/)?.[1];
  const isCrash = (other) =>
    other.text === `${previous} had to stop` &&
    other.term === event.term &&
    other.time_ms - event.time_ms < CRASH_REPORT_MS;
  if (!previous || !events.some(isCrash)) return event;
  return { ...event, cause: `${cause}, which had to stop (recorded only after this election)` };
}
