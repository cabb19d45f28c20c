/** English messages. */
import * as access from './access';
import * as backups from './backups';
import * as cloud from './cloud';
import * as common from './common';
import * as controllers from './controllers';
import * as delivery from './delivery';
import * as home from './home';
import * as keys from './keys';
import * as operations from './operations';
import * as resources from './resources';
import * as services from './services';
import * as telemetry from './telemetry';
import * as waves from './waves';

export const en = {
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
  /** The name of a step is its English label. */
  steps: {} as Record<string, string>,
};

/** The shape of a catalog. A missing translation is a type error. */
export type Messages = typeof en;
