// The types of the REST API. `tools/test/console.sh` generates the module `openapi` from /openapi.json.

type Schemas = import('openapi').components['schemas'];
type Table = Schemas['Table'];
type Paths = import('openapi').paths;

/** The JSON that a route returns for GET. */
type Got<Path extends keyof Paths> = Paths[Path] extends {
  get: { responses: { 200: { content: { 'application/json': infer Body } } } };
}
  ? Body
  : never;

/** Anything that an element can contain. A string always stays text. */
type Content = Node | string | number | false | null | undefined | Content[];

/** The page that is being shown. */
interface Page {
  /** The parts of the address after the name of the page. */
  path: string[];
  query: URLSearchParams;
  /** Aborted when the user leaves the page. */
  signal: AbortSignal;
}

/** The options of a request. */
interface Options {
  /** The values for the `{names}` in the path. */
  parts?: Record<string, string>;
  query?: Record<string, string | number | boolean | null | undefined>;
  headers?: Record<string, string>;
  /** Sent as JSON. A string is JSON already. */
  body?: unknown;
  signal?: AbortSignal;
  timeoutMs?: number;
}

/** The table that a page follows. */
interface Followed {
  /** The table. For a previous copy, this is the live table. */
  described: Table;
  /** The live table or its staged copy, as last seen. */
  latest: (name: string) => Table | undefined;
  /** Looks for a change now, and aborts the page's signal if there is one. */
  check: () => Promise<void>;
}

/** The values of the fields of a search, under their names in an address. */
type Search = Record<string, string>;
