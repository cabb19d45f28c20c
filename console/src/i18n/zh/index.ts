/** Chinese messages. */
import type { Messages } from '../en';
import * as access from './access';
import * as backups from './backups';
import * as cloud from './cloud';
import * as common from './common';
import * as controllers from './controllers';
import * as delivery from './delivery';
import * as home from './home';
import * as keys from './keys';
import names from './names.json';
import * as operations from './operations';
import * as resources from './resources';
import * as services from './services';
import * as telemetry from './telemetry';
import * as waves from './waves';

export const zh: Messages = {
  ...common.messages,
  ...access.messages,
  ...backups.messages,
  ...cloud.messages,
  ...controllers.messages,
  ...home.messages,
  ...keys.messages,
  ...delivery.messages,
  ...operations.messages,
  ...resources.messages,
  ...services.messages,
  ...telemetry.messages,
  ...waves.messages,
  // English derives these labels from the API's names.
  fields: { ...names.fields, ...common.messages.fields },
  values: { ...names.values, ...common.messages.values },
  workflows: { ...names.workflows, ...operations.messages.workflows },
  events: { ...names.events, ...operations.messages.events },
  steps: names.steps,
  resources: { ...resources.messages.resources, kinds: { ...names.kinds, ...resources.messages.resources.kinds } },
};
