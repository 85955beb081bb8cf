// The list of views, and what surrounds each: the verdict, the tabs, and what could not be asked.
import { $, html, show } from './dom.js';
import { counted } from './format.js';
import { grouped } from './lists.js';
import { isTroubled, toneOfFinding, worstFirst } from './model.js';
import { badge, toned } from './parts.js';
import { revision } from './views/history.js';
import { isAboutNodes, nodes } from './views/nodes.js';
import { overview } from './views/overview.js';
import { isAboutRoutes, routes } from './views/routes.js';
import { isAboutSchedules, schedules } from './views/schedules.js';
import { service } from './views/service.js';
import { services } from './views/services.js';
import { stack, stacks } from './views/stacks.js';
import { isAboutVolumes, volumes } from './views/volumes.js';

const found = (concerns) => (page) => (page.data.status?.Findings ?? []).filter(concerns).map((one) => ({ tone: toneOfFinding(one) }));
const OF_NODES = ['nodes', 'reservations', 'hosts', 'paths'];

// A view `needs` sources, and is drawn once it has the first. Its tab counts the troubled among its `objects`.
export const VIEWS = new Map(Object.entries({
  overview: { title: 'Overview', draw: overview, needs: ['status'] },
  services: { title: 'Services', draw: services, needs: ['services'], objects: (page) => [...page.services.values()] },
  service: { tab: 'services', draw: service, needs: ['services', 'tasks', 'usage', 'calls', 'explanation'] },
  stacks: { title: 'Stacks', draw: stacks, needs: ['services'] },
  stack: { tab: 'stacks', draw: stack, needs: ['services', 'history'] },
  revision: { tab: 'stacks', draw: revision, needs: ['revision', 'history'] },
  routes: { title: 'Routes', draw: routes, needs: ['routes'], objects: found(isAboutRoutes) },
  volumes: { title: 'Volumes', draw: volumes, needs: ['volumes', 'copies', 'moves', 'standbys', 'backups', 'sizes'], objects: found(isAboutVolumes) },
  schedules: { title: 'Schedules', draw: schedules, needs: ['schedules'], objects: found(isAboutSchedules) },
  nodes: { title: 'Nodes', draw: nodes, needs: OF_NODES, objects: found(isAboutNodes) },
  node: { tab: 'nodes', draw: nodes, needs: OF_NODES },
}));

export function showFrame(page, view, errors) {
  const state = verdict(page, errors);
  const sizes = page.data.status?.Cluster;
  document.title = isTroubled(state) ? `Shoal: ${state.state.toLowerCase()}` : 'Shoal';
  document.body.classList.toggle('stale', Boolean(errors.status));
  show($('summary'), badge(state), page.data.status && toned('idle', sizes
    ? `${sizes.ReadyNodes}/${counted(sizes.Nodes, 'node')} · ${counted(sizes.Services, 'service')} · ${counted(sizes.RunningTasks, 'task')}`
    : 'as far as this node knows'));
  show($('tabs'), [...VIEWS].filter(([, tab]) => tab.title).map(([name, tab]) => {
    const troubled = (tab.objects?.(page) ?? []).filter(isTroubled).sort(worstFirst);
    return html('a', { href: `#${name}`, 'aria-current': (tab === view || name === view.tab) && 'page' },
      tab.title, troubled.length > 0 && badge({ tone: troubled[0].tone, state: troubled.length }));
  }));
  const failures = grouped(Object.keys(errors).filter((name) => errors[name]), (name) => errors[name]);
  show($('errors'), [...failures].map(([why, names]) => html('p', {}, `Not up to date (${names.join(', ')}): ${why}`)));
}

// The page sees failing calls some seconds before they are a finding, and is not healthy then.
function verdict(page, errors) {
  if (errors.status) return { tone: 'bad', state: 'No response' };
  if (!page.data.status) return { tone: 'idle', state: 'Loading from the manager …' };
  const red = [...page.services.values()].filter(({ tone }) => tone === 'bad');
  const [worst] = [...found(() => true)(page), ...red].filter(isTroubled).sort(worstFirst);
  return worst ? { tone: worst.tone, state: 'Not healthy' } : { tone: 'good', state: 'Healthy' };
}
