//! VMs from a CSV file, as typed, saved by a spreadsheet or exported by RVTools.
//!
//! An empty field stands for the default.

mod table;

use csv::StringRecord;
use lifeboat_units::ByteSize;

use self::table::Table;
use super::{Vm, VmState, nothing, priority};

#[derive(Debug)]
pub(super) struct Inventory {
    /// Each with its line.
    pub(super) vms: Vec<(usize, Vm)>,
    /// What was left out.
    pub(super) notes: Vec<String>,
}

impl Inventory {
    /// # Errors
    /// The first line that is wrong, counted from 1, and what is wrong with it.
    pub(super) fn read(text: &str) -> Result<Self, (usize, String)> {
        let table = Table::read(text)?;
        let mut vms = Vec::new();
        for (line, fields) in &table.rows {
            let vm = Row { table: &table, fields }.vm().map_err(|what| (*line, what))?;
            vms.extend(vm.map(|vm| (*line, vm)));
        }
        let mut notes = Vec::new();
        if !table.ignored.is_empty() {
            notes.push(format!("ignored columns: {}", table.ignored.join(", ")));
        }
        if vms.len() < table.rows.len() {
            notes.push(format!("ignored templates: {}", table.rows.len() - vms.len()));
        }
        Ok(Self { vms, notes })
    }
}

/// The VMs alone.
pub(crate) fn read(text: &str) -> Result<Vec<(usize, Vm)>, (usize, String)> {
    Inventory::read(text).map(|inventory| inventory.vms)
}

struct Row<'a> {
    table: &'a Table,
    fields: &'a StringRecord,
}

impl Row<'_> {
    /// `None` for a template.
    fn vm(&self) -> Result<Option<Vm>, String> {
        let (width, fields) = (self.table.width, self.fields);
        if fields.len() < width || fields.iter().skip(width).any(|field| !field.is_empty()) {
            return Err(format!("{} fields for {width} columns", fields.len()));
        }
        if self.field("template").is_some_and(|text| text.eq_ignore_ascii_case("true")) {
            return Ok(None);
        }
        let empty = |name: &str| format!("\"{name}\" is empty");
        let needed = |name: &str| self.field(name).ok_or_else(|| empty(name));
        Ok(Some(Vm {
            name: needed("name")?.into(),
            host: needed("host")?.into(),
            memory: self.size("memory")?.ok_or_else(|| empty("memory"))?,
            dirty_rate: self
                .field("dirty_rate")
                .map_or(Ok(nothing()), |text| parsed("dirty_rate", text))?,
            working_set: self.size("working_set")?,
            priority: self.field("priority").map_or(Ok(priority()), parse_priority)?,
            group: self.field("group").map(str::to_owned),
            disk: self.size("disk")?.unwrap_or_default(),
            state: self.field("state").map_or(Ok(VmState::Running), state)?,
            auto_converge: true,
            stop_and_copy: false,
        }))
    }

    fn field(&self, name: &str) -> Option<&str> {
        let column = self.table.columns.iter().find(|column| column.name == name)?;
        self.fields.get(column.index).filter(|field| !field.is_empty())
    }

    fn size(&self, name: &str) -> Result<Option<ByteSize>, String> {
        let Some(text) = self.field(name) else { return Ok(None) };
        let unit = self
            .table
            .columns
            .iter()
            .find(|column| column.name == name)
            .and_then(|column| column.unit);
        let text = match unit.filter(|_| !text.contains(char::is_alphabetic)) {
            // Nobody gives three decimals of a megabyte.
            Some(unit) if unit.starts_with('M') => format!("{}{unit}", ungrouped(text)),
            Some(unit) => format!("{text}{unit}"),
            None => text.to_owned(),
        };
        parsed(name, &text).map(Some)
    }
}

/// A number without the separators between its groups of three digits, in any locale.
fn ungrouped(number: &str) -> String {
    let groups: Vec<&str> = number.split([',', '.', '\'', ' ', '\u{a0}', '\u{202f}']).collect();
    let is_grouped =
        (1..=3).contains(&groups[0].len()) && groups[1..].iter().all(|group| group.len() == 3);
    if is_grouped { groups.concat() } else { number.to_owned() }
}

/// Spreadsheets and data frames write whole numbers as `90.0` or `9E+01` too.
fn parse_priority(text: &str) -> Result<u8, String> {
    let number = text.parse::<f64>().ok();
    let priority = (0..=100).find(|whole| Some(f64::from(*whole)) == number);
    priority.ok_or_else(|| format!("priority: {text:?} is not a whole number from 0 to 100"))
}

fn state(text: &str) -> Result<VmState, String> {
    match &*text.to_ascii_lowercase().replace([' ', '_'], "") {
        "running" | "poweredon" => Ok(VmState::Running),
        "paused" | "suspended" => Ok(VmState::Paused),
        "shutoff" | "poweredoff" => Ok(VmState::ShutOff),
        _ => Err(format!("state: \"{text}\" is unknown; accepted are running, paused, shut_off")),
    }
}

fn parsed<T: std::str::FromStr>(name: &str, text: &str) -> Result<T, String>
where
    T::Err: std::fmt::Display,
{
    text.parse().map_err(|error| format!("{name}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_may_stand_in_any_order() {
        let vms =
            read("host,name,memory,priority,group\n\na1, web ,1.5GiB,,\na2,db,512MiB,90,shop\n")
                .unwrap();
        let (lines, vms): (Vec<usize>, Vec<Vm>) = vms.into_iter().unzip();
        assert_eq!(lines, [3, 4]);
        assert_eq!((vms[0].name.as_str(), vms[0].memory.0, vms[0].priority), ("web", 3 << 29, 50));
        assert_eq!((vms[1].host.as_str(), vms[1].priority), ("a2", 90));
        assert_eq!((&vms[0].group, vms[1].group.as_deref()), (&None, Some("shop")));
    }

    #[test]
    fn what_spreadsheets_write_is_read() {
        let text =
            "\u{feff}\"name\",host,memory\r\n\"web, old\",a1,\"1GiB\"\r\n,,\r\ndb,a1,2GiB\r\n";
        let vms = read(text).unwrap();
        assert_eq!((vms[0].0, vms[0].1.name.as_str()), (2, "web, old"));
        assert_eq!((vms[1].0, vms[1].1.memory.0), (4, 2 << 30));
    }

    #[test]
    fn other_layouts_give_the_same_vm() {
        let vms = |text| read(text).unwrap().into_iter().map(|(_, vm)| vm).collect::<Vec<_>>();
        for text in [
            "Name,Host,MEMORY\nweb,a1,4G\n",
            "sep=;\nname;host;memory\nweb;a1;4GiB\n",
            "name\thost\tmemory\nweb\ta1\t4GiB\n",
            "name,host,memory,\nweb,a1,4GiB\n",
            "name,host,memory\nweb,a1,4GiB,\n",
            "VMs of site a, May\n\nname,notes,host,memory\nweb,x;y,a1,4GiB\n",
            "name,host,memory,priority\nweb,a1,4GiB,50.0\n",
            "VM name;Host;Memory (GiB)\nweb;a1;4\n",
            "VM;Powerstate;Memory;Host\nweb;poweredOn;4.096;a1\n",
            "VM,Powerstate,Template,Memory,Host\r\nweb,poweredOn,False,\"4,096\",a1\r\nbase,poweredOff,True,1,a1\r\n",
        ] {
            assert_eq!(vms(text), vms("name,host,memory\nweb,a1,4GiB\n"), "{text}");
        }
    }

    #[test]
    fn what_is_left_out_is_named() {
        let text = "VM,Powerstate,Template,priorty,Memory,Host\na,poweredOff,False,9,1,a1\nb,poweredOff,True,9,1,a1\n";
        let inventory = Inventory::read(text).unwrap();
        assert_eq!(inventory.notes, ["ignored columns: priorty", "ignored templates: 1"]);
        assert_eq!(inventory.vms[0].1.state, VmState::ShutOff);
    }

    #[test]
    fn what_is_wrong_is_named_with_its_line() {
        let check = |text: &str, line: usize, expect: &str| {
            let (at, what) = read(text).unwrap_err();
            assert!(at == line && what.contains(expect), "{text:?}: line {at}: {what}");
        };
        check("name,host,memory,priority\nweb,a1,1GiB,N/A\n", 2, "\"N/A\" is not a whole number");
        check("name,host\n", 1, "\"memory\" is missing");
        check("name,host,memory\nweb,a1,1GiB,x\n", 2, "4 fields for 3 columns");
        check("name,host,memory,state\nweb,a1,1GiB,on fire\n", 2, "accepted are running");
        check("name;host;memory (GiB)\nweb;a1;1,024\n", 2, "memory: ");
        check("name,host,memory,host\n", 1, "\"host\" is there twice");
        check("name,host,memory\nweb,a1,512MiB\ndb,a1,512\n", 3, "no unit");
        check("name,host,memory\nweb,a1\n", 2, "2 fields for 3 columns");
        check("name,host,memory\n,a1,1GiB\n", 2, "\"name\" is empty");
    }
}
