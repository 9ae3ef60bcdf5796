//! After random steps, both stores have the same contents as a reference model.

use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::state_store::{MemoryStore, StateStore};
use proptest::prelude::*;

use crate::model::{Model, Step, contents, run, steps, take};

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    #[test]
    fn the_store_on_disk_agrees_with_the_model(script in steps(25)) {
        prop_assert!(run(&SimDisk::new(), &script).is_ok());
    }

    #[test]
    fn the_store_in_memory_agrees_with_the_model(script in steps(40)) {
        let (store, mut model) = (MemoryStore::new(), Model::default());
        for step in script.iter().filter(|step| !matches!(step, Step::Reopen)) {
            prop_assert!(take(&store, &model, step));
            model.apply(step);
            prop_assert_eq!(contents(&store), model.held.clone());
            for replica in model.held.keys() {
                let mut snapshot = store.snapshot(*replica).unwrap().unwrap();
                let mut read = Vec::new();
                while let Some(chunk) = snapshot.next_chunk(100).unwrap() {
                    read.extend(chunk);
                }
                prop_assert!(read.into_iter().eq(model.held[replica].entries.clone()));
            }
        }
    }
}
