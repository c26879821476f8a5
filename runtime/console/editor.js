// @ts-nocheck
// The SQL editor: CodeMirror, with completion from the schema.
import { Intent, viewer } from "./api.js";
import { visible } from "./grid.js";
import { Pending, useLoad } from "./loading.js";
import { Outcome } from "./outcome.js";
import { namesOf, quoted } from "./sql.js";
import { Button, count, Icon } from "./ui.js";
import { html, useEffect, useRef, useState } from "./vendor/core.js";

const LISTED = 500;
const RUN = /Mac/.test(navigator.platform) ? "⌘ ↵" : "Ctrl ↵";

export function Editor({ db }) {
  const library = useLoad(() => import("./vendor/codemirror.js"), []);
  const names = useLoad((signal) => namesOf(db, signal), []);
  const [outcome, setOutcome] = useState();
  const [editor, setEditor] = useState();
  const host = useRef();
  const running = useRef(false);
  const lastRun = useRef({});
  const readOnly = db.at || viewer.scope === "read";

  async function run(sql, dry = false) {
    if (running.current || !sql.trim()) return;
    running.current = true;
    setOutcome({ running: true });
    const began = performance.now();
    try {
      if (dry) {
        setOutcome({ preview: await db.preview(sql), began });
      } else {
        // A text that is run again after a lost response keeps its idempotency key.
        if (lastRun.current.sql !== sql) {
          lastRun.current = { sql, intent: new Intent() };
        }
        const response = await lastRun.current.intent.attempt(({ key }) => db.run(sql, null, key));
        setOutcome({ response, sql, began, ms: Math.round(performance.now() - began) });
      }
    } catch (error) {
      setOutcome({ error, dry });
    }
    // Even a script that has failed may have changed the schema.
    names.reload();
    running.current = false;
  }
  useEffect(() => {
    if (!library.data) return;
    const made = mount(library.data, host.current, `torpor.draft.${db.title}`, run);
    setEditor(made);
    return made.destroy;
  }, [library.data]);
  useEffect(() => void (names.data && editor?.complete(names.data)), [editor, names.data]);

  return html`
    <div class="workspace">
      <aside class="pane wide" aria-label="Schema">
        <h1>SQL editor</h1>
        <div class="entries">
          ${[...(names.data ?? [])].slice(0, LISTED).map(([table, columns]) => html`<${Outline} key=${table} table=${table} columns=${columns} />`)}
          ${names.data?.size > LISTED && html`<small>and ${count(names.data.size - LISTED)} more</small>`}
          <${Pending} of=${names} />
        </div>
      </aside>
      <section class="work">
        <div class="editor" ref=${host}></div>
        <div class="toolbar">
          <${Button} kind="primary" icon="Play" off=${!editor || outcome?.running} onClick=${() => run(editor.text())}>Run<kbd>${RUN}</kbd><//>
          ${!readOnly && html`<${Button} off=${!editor || outcome?.running} onClick=${() => run(editor.text(), true)}>Preview<//>`}
          <span class="grow"></span>
          <small>${readOnly ? "Read-only" : "Writes take effect at once"}</small>
        </div>
        ${library.error ? html`<div class="padded"><${Pending} of=${library} /></div>` : html`<${Outcome} key=${outcome?.began} file=${db.name} ...${outcome} />`}
      </section>
    </div>`;
}

function Outline({ table, columns }) {
  const [open, setOpen] = useState(false);
  return html`
    <details onToggle=${(event) => setOpen(event.target.open)}>
      <summary title=${visible(table)}><${Icon} name="ChevronRight" /><span>${visible(table)}</span></summary>
      ${open && columns.map(([name, type]) => html`<p><span>${visible(name)}</span><small>${visible(type)}</small></p>`)}
    </details>`;
}

/**
 * Creates the CodeMirror editor in the element `host`, and returns {text, complete, destroy}. The
 * editor's text is saved in sessionStorage under the key `draft`.
 */
function mount(cm, host, draft, run) {
  const { tags } = cm;
  const language = new cm.Compartment();
  const color = (name, ...tag) => ({ tag, color: `var(--${name})` });
  const view = new cm.EditorView({
    // The page's content security policy forbids style elements. In a shadow root, CodeMirror needs
    // none.
    parent: host.attachShadow({ mode: "open" }),
    doc: sessionStorage.getItem(draft) ?? "",
    extensions: [
      cm.keymap.of([
        { key: "Mod-Enter", run: () => (run(text()), true) },
        { key: "Tab", run: cm.acceptCompletion }, // With no completion, Tab leaves the editor.
        ...cm.closeBracketsKeymap, ...cm.defaultKeymap, ...cm.historyKeymap,
      ]),
      language.of(cm.sql({ dialect: cm.SQLite })),
      cm.lineNumbers(), cm.history(), cm.closeBrackets(), cm.bracketMatching(), cm.highlightSpecialChars(),
      cm.autocompletion({ icons: false, interactionDelay: 0 }),
      cm.placeholder("SELECT * FROM …"),
      cm.EditorView.lineWrapping,
      cm.EditorView.contentAttributes.of({ "aria-label": "SQL" }),
      cm.EditorView.updateListener.of(({ docChanged, state }) => docChanged && state.doc.length < 1 << 18 && sessionStorage.setItem(draft, state.doc)),
      cm.syntaxHighlighting(cm.HighlightStyle.define([
        color("accent", tags.keyword), color("good", tags.string), color("number", tags.number, tags.bool, tags.null),
        color("warn", tags.typeName, tags.standard(tags.name)), color("dim", tags.comment), color("text", tags.special(tags.string)),
      ])),
      cm.EditorView.theme({
        "&": { height: "100%" },
        "&.cm-focused": { outline: "none" },
        ".cm-scroller": { font: "inherit" },
        ".cm-content": { padding: "14px 0", caretColor: "var(--text)" },
        ".cm-gutters": { background: "none", border: "none", color: "var(--dim)", padding: "0 8px 0 12px" },
        ".cm-placeholder": { color: "var(--dim)" },
        ".cm-tooltip": { background: "var(--surface)", border: "1px solid var(--line)", borderRadius: "8px", boxShadow: "var(--shadow)", padding: "4px" },
        ".cm-tooltip.cm-tooltip-autocomplete > ul": { font: "inherit", maxHeight: "13em" },
        ".cm-tooltip.cm-tooltip-autocomplete > ul > li": { padding: "4px 8px", borderRadius: "5px", display: "flex", justifyContent: "space-between", gap: "24px" },
        ".cm-tooltip.cm-tooltip-autocomplete > ul > li[aria-selected]": { background: "var(--accent-soft)", color: "var(--text)" },
        ".cm-completionMatchedText": { textDecoration: "none", color: "var(--accent)", fontWeight: 600 },
        ".cm-completionDetail": { fontStyle: "normal", color: "var(--dim)" },
      }),
    ],
  });
  view.focus();

  /** Returns the selected text, or the whole text if nothing is selected. */
  function text() {
    const { from, to, empty } = view.state.selection.main;
    return empty ? view.state.doc.toString() : view.state.sliceDoc(from, to);
  }

  /** Sets up completion for `names`, which maps each table to its [column, type] pairs. */
  function complete(names) {
    // CodeMirror puts quotes around a name without escaping those inside, so such names are not offered.
    const offered = (name) => /^[^"`'\]\\\p{C}]+$/u.test(name);
    const keywords = new Set(cm.SQLite.spec.keywords.split(" "));
    const option = (label, detail, boost) => ({ label, detail, boost, apply: /^[a-z_]\w*$/i.test(label) && !keywords.has(label.toLowerCase()) ? label : quoted(label) });
    const tables = [...names].filter(([table]) => offered(table)).map(([table, columns]) => ({
      self: option(table, "table", 1),
      children: columns.filter(([name]) => offered(name)).map(([name, type]) => option(name, visible(type), 2)),
    }));
    const schema = Object.fromEntries(tables.map((one) => [one.self.label.replaceAll(".", "\\."), one]));
    const support = cm.sql({ dialect: cm.SQLite, schema, upperCaseKeywords: true });
    // CodeMirror offers columns only after "table.". Add those of each table that the text names.
    // It offers tables only if its parser has kept up with the typing, so add them too.
    const words = cm.ifNotIn(["QuotedIdentifier", "String", "LineComment", "BlockComment"], (context) => {
      const word = context.matchBefore(/[\w.]*/);
      if (word.text.includes(".") || !(word.text || context.explicit)) return null;
      const all = context.state.doc.toString().toLowerCase();
      const options = tables.flatMap(({ self, children }) => [self, ...(all.includes(self.label.toLowerCase()) ? children : [])]);
      return { from: word.from, options, validFor: /^\w*$/ };
    });
    view.dispatch({ effects: language.reconfigure([support, support.language.data.of({ autocomplete: words })]) });
  }
  return { text, complete, destroy: () => view.destroy() };
}
