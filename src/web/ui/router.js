// Addresses such as #/apps/shop/cart?tab=logs. Everything that a person can see has one.

/**
 * What a view gets. `error` says why its last `load` has failed, and `refresh` draws it again.
 * @template Data
 * @typedef {{ route: { section: string, rest: string, query: URLSearchParams }, cluster: Record<string, any>, data: Data,
 *   error?: string, refresh: () => void }} Context
 */

/**
 * What the buttons of a view do, by their data-do. The first argument has their other data attributes.
 * @template C
 * @typedef {Record<string, (data: Record<string, string>, element: HTMLElement, context: C) => unknown>} Actions
 */

/** The current address: section ("apps"), rest ("/shop/cart"), query. */
export function currentRoute() {
  const [path, query = ''] = location.hash.replace(/^#\/?/, '').split('?');
  const [section, ...rest] = path.split('/').map(decodeURIComponent);
  return { section: section || 'overview', rest: rest.join('/'), query: new URLSearchParams(query) };
}

export const linkTo = (section, rest = '', query = {}) => {
  const path = rest.split('/').filter(Boolean).map(encodeURIComponent).join('/');
  const search = new URLSearchParams(Object.entries(query).filter(([, value]) => value)).toString();
  return `#/${section}${path && `/${path}`}${search && `?${search}`}`;
};

export const linkToApp = (id, query) => linkTo('apps', id, query);
/** Tasks of frameworks have an id such as /Framework-spark-3 in place of an app's, which has no capital letters. */
export const isFramework = (id) => /\/Framework-[^/]*$/.test(id);
export const linkToGroup = (group) => linkTo('apps', '', { group: group === '/' ? '' : group });
export const linkToAgent = (id) => linkTo('agents', id);

export const goTo = (address) => { location.href = address; };

/** Changes parts of the query without a new entry in the browser's history. */
export function replaceQuery(changes) {
  const { section, rest, query } = currentRoute();
  const address = linkTo(section, rest, { ...Object.fromEntries(query), ...changes });
  history.replaceState(null, '', address);
  dispatchEvent(new HashChangeEvent('hashchange'));
}
