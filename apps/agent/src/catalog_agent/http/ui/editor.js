// The editor of one key. Each write is a compare-and-set on the version that the user began with.

import { request, useLive } from "./api.js";
import { html, Loaded, Panel } from "./parts.js";

const { useState } = preactHooks;

export const keyPath = (key) => `kv/${encodeURIComponent(key)}`;

/** Returns a key's index (0 if it does not exist), its flags, and its text (null if binary). */
function version(entry) {
  const bytes = Uint8Array.from(atob(entry?.Value ?? ""), (char) => char.charCodeAt(0));
  const found = { index: entry?.ModifyIndex ?? 0, flags: entry?.Flags };
  try {
    return {
      ...found,
      text: new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes),
    };
  } catch {
    return { ...found, text: null };
  }
}

function Conflict({ stored, overwrite }) {
  return html`<div class="notice warning" role="alert">
    <p>
      Another client ${stored.index ? "changed" : "deleted"} this key while you were editing. Your
      changes have not been saved.
    </p>
    ${
      stored.index > 0 &&
      html`<p>The stored value is now:</p>
        <pre>${stored.text ?? "(binary)"}</pre>`
    }
    <p><button onClick=${overwrite}>Overwrite with my changes</button></p>
  </div>`;
}

function Form({ name, entry }) {
  const stored = version(entry);
  const [draft, setDraft] = useState(null); // the user's text, and the version that it is based on
  const [message, setMessage] = useState("");
  const [busy, setBusy] = useState(false);
  const base = draft?.base ?? stored;

  async function write(method, { index, flags }, body) {
    setBusy(true);
    try {
      const { data: done } = await request(keyPath(name), { cas: index, flags }, { method, body });
      if (done) setDraft(null);
      const success = method === "PUT" ? "Saved." : "Deleted.";
      setMessage(done ? success : "Nothing was written, because the key has changed.");
    } catch (error) {
      setMessage(`The write was not confirmed: ${error.message}`);
    }
    setBusy(false);
  }
  function save(over) {
    const text = draft?.text ?? "";
    // A text area has only line feeds.
    write("PUT", over, base.text?.includes("\r\n") ? text.replaceAll("\n", "\r\n") : text);
  }
  function edit(text) {
    setDraft(text === null ? null : { base, text });
    setMessage("");
  }
  const binary = base.text === null;
  return html` ${entry?.Session && html`<p class="notice">A session holds this key as a lock.</p>`}
    <label
      >${binary ? "Binary value as Base64 (read-only)" : "Value"}
      <textarea
        rows="9"
        spellcheck=${false}
        readonly=${binary || busy}
        value=${draft?.text ?? stored.text ?? entry.Value}
        onInput=${(event) => edit(event.target.value)}
      />
    </label>
    ${base.index !== stored.index && !busy && html`<${Conflict} stored=${stored} overwrite=${() => save(stored)} />`}
    <p class="buttons">
      <button class="primary" disabled=${busy || (entry && !draft)} onClick=${() => save(base)}>
        Save
      </button>
      <button disabled=${!draft} onClick=${() => edit(null)}>Discard my changes</button>
      <button
        disabled=${busy || !entry}
        onClick=${() => confirm(`Delete ${name}?`) && write("DELETE", base)}
      >
        Delete
      </button>
      <span role="status">${message}</span>
    </p>`;
}

export function Editor({ name }) {
  const live = useLive(keyPath(name), { stale: true });
  const aside = live.data
    ? `Modified at index ${live.data[0].ModifyIndex}`
    : live.data === null && "New key";
  return html`<${Panel} title=${name} aside=${aside}>
    <${Loaded} live=${live}>${(found) => html`<${Form} name=${name} entry=${found?.[0]} />`}<//>
  <//>`;
}
