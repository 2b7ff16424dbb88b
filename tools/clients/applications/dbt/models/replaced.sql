{{ config(materialized='incremental', unique_key='id', incremental_strategy='delete+insert') }}
select * from {{ ref('sales') }}
{% if is_incremental() %} where changed > (select max(changed) from {{ this }}) {% endif %}
